name: chart on kind

on:
  push:
    branches: [main]
  pull_request:
    paths: [deploy/**, examples/web/**, tools/**, src/**, tests/e2e/**, tests/support/**, .ci/install-tools, .ci/kind-up, Dockerfile, constraints.txt, .github/workflows/kind.yml]
  workflow_call: # called by nightly.yml and release.yml
    inputs:
      target:
        description: The make target to run, either e2e or e2e-full
        type: string
        default: e2e

permissions: {}

concurrency:
  group: chart-on-kind-${{ inputs.target || 'e2e' }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  e2e:
    runs-on: ubuntu-24.04 # includes docker, kind, kubectl and conda
    timeout-minutes: ${{ inputs.target == 'e2e-full' && 240 || 90 }}
    permissions:
      contents: read
    env:
      KUBECONFIG: ${{ github.workspace }}/build/kubeconfig
      TARGET: ${{ inputs.target || 'e2e' }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade tests build the image of the latest release
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - run: .ci/prepare-ubuntu
      - run: .ci/kind-up
      - run: make tools "$TARGET" PYTHON=python
      # test_first_steps.py is skipped on kind, so only this step runs `make deploy` with real docker and kind.
      - run: make deploy PYTHON=python
      - run: .venv/bin/helm test raftq --namespace raftq
