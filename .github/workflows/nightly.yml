name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions: {}

concurrency:
  group: nightly

jobs:
  full-on-kind:
    uses: ./.github/workflows/kind.yml # zizmor: ignore[self-repository] actionlint does not support the `$/` syntax
    with:
      target: e2e-full
    permissions:
      contents: read

  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # the compatibility tests run released programs
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with:
          go-version: "1.27"
          cache: false
      - run: .ci/prepare-ubuntu
      - run: chromium --version # without it, the long tests of the web UI would be skipped
      - run: make tools soak PYTHON=python MINUTES=30 # includes the long tests and the simulator's mutations

  # The fault-injecting cluster needs Debian 12 and root, which GitHub's runners do not offer. This job runs only if the
  # repository variable SELF_HOSTED_RUNNER is set. See tests/cluster/README.md.
  full-with-faults:
    if: vars.SELF_HOSTED_RUNNER != ''
    runs-on: self-hosted # zizmor: ignore[self-hosted-runner] this job never runs code from a pull request
    timeout-minutes: 660
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with:
          go-version: "1.27"
          cache: false
      - name: Run all cluster tests and soak tests
        run: |
          make cluster-up
          eval "$(python3 -m tests.cluster env)"
          RAFTQ_E2E_IMAGE=$(python3 -m tests.cluster build . --tag raftq:nightly --quiet)
          export RAFTQ_E2E_IMAGE
          micromamba create --yes --prefix "$RUNNER_TEMP/s3" --override-channels --channel conda-forge rclone seaweedfs
          PATH=$PATH:$RUNNER_TEMP/s3/bin # for the test of backups in a bucket
          make --keep-going tools e2e-full soak-cluster soak-tickets soak-redis \
            soak-programs soak-lead soak-services soak-leases MINUTES=30
      - if: always()
        run: make cluster-down
