# `make demo`, `make check` and `make test` need nothing but Python 3.11 or later and make. Packages are installed into
# .venv as constraints.txt pins them, once for each change of that file; after that they do not need the network.

PYTHON ?= python3
MINUTES ?= 10
IMAGE ?= localhost/raftq:$(shell sed -n 's/^appVersion: *//p' deploy/helm/raftq/Chart.yaml)
PROCESSORS := $(shell getconf _NPROCESSORS_ONLN)
# One stamp for each interpreter: `make test PYTHON=python3.13` after `make test` creates .venv again, with that one.
CREATED = .venv/created-by-$(notdir $(PYTHON))
PIP_INSTALL = .venv/bin/pip --disable-pip-version-check install --quiet --no-deps
PYTEST = .venv/bin/pytest
# Tests marked `xdist_group` share agents, and run in one process. Many tests wait more than they compute, those with
# real agents most of all, so there are more processes than processors.
PER_PROCESSOR = 2
PYTEST_PARALLEL = $(PYTEST) --dist loadgroup --no-loadscope-reorder --numprocesses $$(( $(PROCESSORS) * $(PER_PROCESSOR) ))
# Without its bytecode files, Python compiles all modules again in every process that a test starts.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help demo deploy check test tools soak lint unit coverage format docs lock e2e e2e-full soak-cluster \
    soak-programs soak-services soak-leases bench image manifests release clean

help: ## show this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

demo: .venv/demo.stamp ## three agents on this machine: the leader is killed, another one leads, no write is lost
	@.venv/bin/raftq demo $(ARGS)

deploy: .venv/cli.stamp ## build the image, load it into kind, minikube or k3d or push it (IMAGE=…), and install the chart
	@PATH="$$PATH:$(CURDIR)/.venv/bin" .venv/bin/python -m deploy.install

check: lint unit ## lint, types and unit tests: before each commit, 90 seconds, the first time also the installation

test: PER_PROCESSOR = 3
test: lint ## all tests that need no cluster: before each push, five to eight minutes on two cores
	$(PYTEST_PARALLEL) $(ARGS)

tools: $(CREATED) ## install Helm 4, Helm 3 and kubectl from conda-forge into .venv (needs micromamba, mamba or conda)
	@.ci/install-tools

soak: .venv/dev.stamp ## long tests, simulator on fresh seeds, mutations, random histories, torture of real agents (MINUTES=10)
	.ci/soak $(MINUTES)

unit: .venv/dev.stamp ## unit tests alone, without the slow ones, and with few random examples
	$(PYTEST_PARALLEL) tests/unit -m "not slow" --hypothesis-profile=quick $(ARGS)

coverage: .venv/dev.stamp ## what the fast tests of the consensus core leave out of it: nothing, in lines and branches
	$(PYTEST_PARALLEL) tests/unit/raft -m "not slow" --ignore-glob="*/test_random_*" --ignore-glob="*/test_fuzz_*" \
	    --cov=raftq_k8s.raft --cov-report=term-missing:skip-covered --cov-fail-under=100 $(ARGS)

lint: .venv/dev.stamp ## ruff, mypy and import-linter
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/mypy --platform darwin --cache-dir .mypy_cache/darwin --package raftq_k8s & darwin=$$!; \
	    .venv/bin/mypy; linux=$$?; wait $$darwin && exit $$linux
	.venv/bin/mypy examples/three_nodes.py examples/four_nodes/main.py
	.venv/bin/lint-imports --no-logo

format: .venv/dev.stamp ## format the code, and fix what ruff can fix
	.venv/bin/ruff check --fix .
	.venv/bin/ruff format .

docs: .venv/dev.stamp ## update the generated tables in docs/, and build the site in build/site
	.venv/bin/python docs/generate.py
	NO_MKDOCS_2_WARNING=1 .venv/bin/mkdocs build --strict
	@echo "build/site/index.html; with search: .venv/bin/python -m http.server --bind 127.0.0.1 --directory build/site"

lock: .venv/dev.stamp ## update constraints.txt to the newest versions that pyproject.toml allows
	.venv/bin/pip --disable-pip-version-check install --quiet uv
	.venv/bin/python .ci/lock.py

e2e: .venv/dev.stamp ## test each feature once on the Kubernetes cluster of KUBECONFIG (see CONTRIBUTING.md)
	PATH="$$PATH:$(CURDIR)/.venv/bin" $(PYTEST) tests/e2e $(ARGS)

e2e-full: .venv/dev.stamp ## run all tests on the same cluster
	PATH="$$PATH:$(CURDIR)/.venv/bin" $(PYTEST) tests/e2e --long $(ARGS)

soak-cluster: .venv/dev.stamp ## random faults on the fault-injecting cluster, as long as you say (MINUTES=10)
	.venv/bin/python -m tests.soak.soak_cluster --minutes $(MINUTES) $(ARGS)

soak-programs: .venv/dev.stamp ## 1,000 faults on the same cluster, at programs that must run once (25 minutes)
	.venv/bin/python -m tests.soak.soak_programs $(ARGS)

soak-services: .venv/dev.stamp ## random faults on the same cluster, at Deployments with leader Services (MINUTES=10)
	.venv/bin/python -m tests.soak.soak_services --minutes $(MINUTES) $(ARGS)

soak-leases: .venv/dev.stamp ## 1,000 faults on the same cluster, at programs whose Leases are released (15 minutes)
	.venv/bin/python -m tests.soak.soak_leases $(ARGS)

bench: .venv/dev.stamp ## measure puts and gets beside etcd, failover, transfer, memory, restart (25 minutes)
	.venv/bin/python -m benchmarks $(ARGS)

image: ## build the container image IMAGE with docker, podman or buildah, whichever works here
	@commit=$$(git rev-parse HEAD 2>/dev/null); \
	for builder in "docker build" "podman build" "buildah build"; do \
	    if $${builder%% *} info >/dev/null 2>&1; then \
	        echo "$$builder --tag $(IMAGE) ."; exec $$builder --tag $(IMAGE) --build-arg COMMIT=$$commit $(ARGS) .; \
	    fi; \
	done; \
	echo "make image needs a working docker, podman or buildah" >&2; exit 1

manifests: .venv/dev.stamp ## render deploy/manifests and deploy/monitoring from the chart
	PATH="$(CURDIR)/.venv/bin:$$PATH" deploy/manifests/render.sh
	PATH="$(CURDIR)/.venv/bin:$$PATH" deploy/monitoring/without_operator.py

release: .venv/dev.stamp ## push image and chart to REGISTRY=HOST/OWNER, and write the other files to dist/ (DRY_RUN=1)
	@PATH="$(CURDIR)/.venv/bin:$$PATH" .venv/bin/python -m deploy.release

clean: ## remove .venv and all caches
	rm -rf .venv build dist .coverage .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache

$(CREATED):
	@.ci/create-venv $(PYTHON)
	@touch $@

.venv/demo.stamp: pyproject.toml constraints.txt $(CREATED)
	@echo "installing raftq and what it needs into .venv (once)"
	@sed '/^# development/,$$d' constraints.txt > .venv/runtime.txt
	@$(PIP_INSTALL) --require-hashes --requirement .venv/runtime.txt
	@$(PIP_INSTALL) --no-build-isolation --editable .
	@touch $@

.venv/cli.stamp: .venv/demo.stamp
	@echo "installing the Kubernetes client into .venv (once)"
	@sed '1,/^# kubectl/d' constraints.txt > .venv/kubectl.txt
	@$(PIP_INSTALL) --no-build-isolation --require-hashes --requirement .venv/kubectl.txt
	@touch $@

.venv/dev.stamp: .venv/cli.stamp
	@echo "installing what the tests need into .venv (once)"
	@sed '1,/^# development/d; /^# kubectl/,$$d' constraints.txt > .venv/development.txt
	@$(PIP_INSTALL) --no-build-isolation --require-hashes --requirement .venv/development.txt
	@# Compile the tests once, or every parallel process of the first run would. That run reports any errors.
	@$(PYTEST) --collect-only >/dev/null 2>&1 || true
	@touch $@
