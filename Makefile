# `make demo`, `make check` and `make test` need only make and Python 3.15 or later. They install the packages that
# constraints.txt pins into .venv, and need the network again only when that file or pyproject.toml changes.

PYTHON ?= python3
MINUTES ?= 10
IMAGE ?= localhost/raftq:$(shell sed -n 's/^appVersion: *//p' deploy/helm/raftq/Chart.yaml)
PROCESSORS := $(shell getconf _NPROCESSORS_ONLN)
# Each interpreter has its own stamp file, so `make test PYTHON=python3.15` recreates .venv with that interpreter.
CREATED = .venv/created-by-$(notdir $(PYTHON))
CLUSTER = python=$$(.ci/find-python $(PYTHON)) && "$$python" -m tests.cluster
PIP_INSTALL = .venv/bin/pip --disable-pip-version-check install --quiet --no-deps
PYTEST = .venv/bin/pytest
# Tests marked `xdist_group` share agents, so they run in one process. There are more processes than processors, because
# many tests spend most of their time waiting, especially those with real agents. The tests have 20 ranges of ports.
PER_PROCESSOR = 2
PYTEST_PARALLEL = $(PYTEST) --dist loadgroup --no-loadscope-reorder --maxprocesses 20 \
    --numprocesses $$(( $(PROCESSORS) * $(PER_PROCESSOR) ))
LINT = .venv/bin/ruff check . && .venv/bin/ruff format --check . && .venv/bin/lint-imports --no-logo && .venv/bin/mypy \
    && .venv/bin/mypy examples/three_nodes.py examples/four_nodes/main.py examples/fastapi_service/app.py \
    examples/tickets/server.py examples/redis_replicas/keeper
LINT_MACOS = .venv/bin/mypy --platform darwin --cache-dir .mypy_cache/darwin --package raftq_k8s
# Without its bytecode files, Python compiles all modules again in every process that a test starts.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help demo deploy check test test-all test-extended tools soak lint unit coverage format docs lock e2e \
    e2e-full soak-cluster soak-routing soak-agents soak-programs soak-lead soak-services soak-leases bench image \
    soak-tickets soak-redis cluster-up cluster-down manifests release clean bench-failover mutants

help: ## show this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 } \
	    sub(/^## /, "") { printf "%23s%s\n", "", $$0 }' $(MAKEFILE_LIST)

demo: .venv/demo.stamp ## show traffic following the leader, without Kubernetes (try ARGS=--ui)
	@.venv/bin/raftq demo --routing $(ARGS)

deploy: .venv/cli.stamp ## build the image, load it into a local cluster or push it (IMAGE=…), and install the chart
	@PATH="$$PATH:$(CURDIR)/.venv/bin" .venv/bin/python -m deploy.install

check: lint unit ## run the linters, type checks and fast unit tests; use before each commit (90 s once .venv exists)

test: .venv/dev.stamp ## run the linters and the tests that need only Python (3 to 7 minutes on two cores)
	@.ci/lint-beside '$(LINT)' $(PYTEST_PARALLEL) --suite=basic $(ARGS)

test-all test-extended: PER_PROCESSOR = 3
test-all: .venv/dev.stamp ## also run the slow tests, and those that need Helm or other programs; use before each push (10 minutes)
	@.ci/lint-beside '$(LINT) && $(LINT_MACOS)' $(PYTEST_PARALLEL) $(ARGS)

test-extended: .venv/dev.stamp ## run only the tests that test-all adds to test
	@$(PYTEST_PARALLEL) --suite=extended $(ARGS)

tools: $(CREATED) ## install Helm 4, Helm 3, kubectl and Traefik from conda-forge into .venv (needs micromamba, mamba or conda)
	@.ci/install-tools

soak: .venv/dev.stamp ## search for new bugs with long tests, the simulator, and random faults in real agents (MINUTES=10)
	.ci/soak $(MINUTES)

unit: .venv/dev.stamp ## run only the fast unit tests, with fewer random examples
	$(PYTEST_PARALLEL) tests/unit --suite=basic --hypothesis-profile=quick $(ARGS)

# COVERED in .ci/run must name the same files, because that script runs their fast tests only here.
coverage: .venv/dev.stamp ## check that the fast tests cover every line and branch of the consensus core
	$(PYTEST_PARALLEL) tests/unit/raft -m "not slow" --ignore-glob="*/test_random_*" --ignore-glob="*/test_fuzz_*" \
	    --cov=raftq_k8s.raft --cov-report=term-missing:skip-covered --cov-fail-under=100 $(ARGS)

mutants: .venv/dev.stamp ## plant small faults in a copy of FILES=raft/lease.py, and list those that no test notices
	@set -f; .venv/bin/python -m tools.mutants $(FILES) --tests $(TESTS) $(ARGS)

lint: .venv/dev.stamp ## run ruff, mypy and import-linter
	$(LINT_MACOS) & macos=$$!; $(LINT); linux=$$?; wait $$macos && exit $$linux

format: .venv/dev.stamp ## format the code, and fix what ruff can fix
	.venv/bin/ruff check --fix .
	.venv/bin/ruff format .

docs: .venv/dev.stamp ## update the generated tables, the chart's schema and the dashboards, and build the site in build/site
	.venv/bin/python docs/generate.py
	NO_MKDOCS_2_WARNING=1 .venv/bin/mkdocs build --strict
	@echo "build/site/index.html; with search: .venv/bin/python -m http.server --bind 127.0.0.1 --directory build/site"

lock: .venv/dev.stamp ## update constraints.txt to the newest allowed versions, and check that each platform has wheels
	.venv/bin/pip --disable-pip-version-check install --quiet uv
	.venv/bin/python .ci/lock.py

cluster-up: ## start a three-node Kubernetes cluster with faults on this machine (needs root and Debian 12)
	@$(CLUSTER) up $(ARGS)

cluster-down: ## remove that cluster, and keep its downloads
	@$(CLUSTER) down

e2e: .venv/dev.stamp ## test the main uses and singletons on the Kubernetes cluster of KUBECONFIG (see tests/README.md)
	PATH="$$PATH:$(CURDIR)/.venv/bin" $(PYTEST) tests/e2e $(ARGS)

e2e-full: .venv/dev.stamp ## run all end-to-end tests, including the long ones, on the cluster of KUBECONFIG
	PATH="$$PATH:$(CURDIR)/.venv/bin" $(PYTEST) tests/e2e --long $(ARGS)

# The two parts must not run at the same time, because each injects faults into the whole cluster.
soak-cluster: ## run soak-routing (with ROUTING_ARGS), and then soak-agents (with MINUTES and ARGS) (35 to 45 minutes)
## use after you change controllers/, the handover or the agent's shutdown
	@$(MAKE) --no-print-directory --jobs=1 --keep-going soak-routing soak-agents ROUTING_ARGS='$(ROUTING_ARGS)'

soak-routing: ROUTING_ARGS ?= $(ARGS)
soak-routing: .venv/dev.stamp ## test the web example's Service under 200 faults on the fault-injecting cluster (23 minutes)
	.venv/bin/python -m tests.soak.soak_routing $(ROUTING_ARGS)

soak-agents: .venv/dev.stamp ## inject random faults on the fault-injecting cluster while clients write data (MINUTES=10)
	.venv/bin/python -m tests.soak.soak_cluster --minutes $(MINUTES) $(ARGS)

soak-tickets: .venv/dev.stamp ## check on the fault-injecting cluster that 50 changes of leader lose no ticket and sell none twice (12 minutes)
## use after you change transactions, the client or examples/tickets
	.venv/bin/python -m tests.soak.soak_tickets $(ARGS)

soak-redis: .venv/dev.stamp ## test the replicated Redis example under 100 single failures on the fault-injecting cluster (13 minutes)
## use after you change examples/redis_replicas
	.venv/bin/python -m tests.soak.soak_redis $(ARGS)

soak-programs: .venv/dev.stamp ## test singletons under 1,000 faults on the fault-injecting cluster (25 minutes)
## use after you change features/singletons/, features/lease.py or wrapper/
	.venv/bin/python -m tests.soak.soak_programs $(ARGS)

soak-lead: .venv/dev.stamp ## test the FastAPI example's twelve workers under 200 faults on the fault-injecting cluster (20 minutes)
## use after you change Client.lead or wrapper/
	.venv/bin/python -m tests.soak.soak_lead $(ARGS)

soak-services: .venv/dev.stamp ## test leader Services under random faults on the fault-injecting cluster (MINUTES=10)
## use after you change features/leader_services/, with MINUTES=30
	.venv/bin/python -m tests.soak.soak_services --minutes $(MINUTES) $(ARGS)

soak-leases: .venv/dev.stamp ## test Kubernetes Lease failover under 1,000 faults on the fault-injecting cluster (15 minutes)
## use after you change features/leases/
	.venv/bin/python -m tests.soak.soak_leases $(ARGS)

bench: .venv/dev.stamp ## measure throughput (compared with etcd), failover, handover, memory and restarts (25 minutes)
	.venv/bin/python -m benchmarks $(ARGS)

bench-failover: .venv/dev.stamp ## compare failover with one replica and a Lease, on the cluster of KUBECONFIG (25 minutes)
	@PATH="$$PATH:$(CURDIR)/.venv/bin" .venv/bin/python -m benchmarks.failover.comparison $(ARGS)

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

release: .venv/dev.stamp ## push the image and chart to REGISTRY=HOST/OWNER, and write other files to dist/ (try DRY_RUN=1)
	@PATH="$(CURDIR)/.venv/bin:$$PATH" .venv/bin/python -m tools.release

clean: ## remove .venv, build/, dist/ and the caches of the test tools
	rm -rf .venv build dist .coverage .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache

# When the project moves to a later Python, the environment of the earlier one is replaced.
$(CREATED): .python-version
	@.ci/create-venv $(PYTHON)
	@touch $@

.venv/demo.stamp: pyproject.toml constraints.txt $(CREATED)
	@echo "installing raftq and its dependencies into .venv (once)" >&2
	@sed '/^# development/,$$d' constraints.txt > .venv/runtime.txt
	@$(PIP_INSTALL) --require-hashes --requirement .venv/runtime.txt
	@$(PIP_INSTALL) --no-build-isolation --editable .
	@touch $@

.venv/cli.stamp: .venv/demo.stamp
	@echo "installing the Kubernetes client into .venv (once)" >&2
	@sed '1,/^# kubectl/d' constraints.txt > .venv/kubectl.txt
	@$(PIP_INSTALL) --no-compile --no-build-isolation --require-hashes --requirement .venv/kubectl.txt
	@touch $@

.venv/dev.stamp: .venv/cli.stamp
	@echo "installing the test dependencies into .venv (once)" >&2
	@sed '1,/^# development/d; /^# kubectl/,$$d' constraints.txt > .venv/development.txt
	@$(PIP_INSTALL) --no-compile --no-build-isolation --require-hashes --requirement .venv/development.txt
	@# Compile the tests and what they import once, or every process of the first run would. That run reports errors.
	@$(PYTEST) --collect-only >/dev/null 2>&1 || true
	@touch $@
