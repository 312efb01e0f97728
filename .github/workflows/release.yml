name: release

# Pushing a version tag publishes the image and the chart to ghcr.io/OWNER, the Python package to PyPI, and all release
# files as a GitHub release.
on:
  push:
    tags: ["v*"]

permissions: {}

concurrency:
  group: release-${{ github.ref }}
  cancel-in-progress: false

jobs:
  tests:
    uses: ./.github/workflows/tests.yml # zizmor: ignore[self-repository] actionlint does not support the `$/` syntax
    permissions:
      contents: read

  chart-on-kind:
    uses: ./.github/workflows/kind.yml # zizmor: ignore[self-repository] actionlint does not support the `$/` syntax
    with:
      target: e2e
    permissions:
      contents: read

  publish:
    needs: [tests, chart-on-kind]
    runs-on: ubuntu-24.04 # includes docker with buildx, and helm
    timeout-minutes: 60
    permissions:
      contents: read
      packages: write # to push the image and the chart
      id-token: write # to sign the build provenance
      attestations: write
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@e797f83bcb11b83ae66e0230d6156d7c80228e7c # v6.0.0
        with:
          python-version: "3.15"
      - uses: docker/setup-qemu-action@96fe6ef7f33517b61c61be40b68a1882f3264fb8 # v4.2.0
        with:
          platforms: arm64
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - name: Log in to the registry
        run: echo "$TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
        env:
          TOKEN: ${{ github.token }}
      - name: Push the image and the chart, and build the release files
        run: make release PYTHON=python REGISTRY="ghcr.io/$GITHUB_REPOSITORY_OWNER"
        env:
          PLATFORMS: linux/amd64,linux/arm64
          ARGS: --sbom=true --provenance=mode=max
      # In a private repository, attestations need GitHub Enterprise Cloud, and these steps would fail after the push.
      - name: Sign the release files
        if: ${{ !github.event.repository.private }}
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-checksums: dist/SHA256SUMS
      - name: Sign the image and the chart
        if: ${{ !github.event.repository.private }}
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-checksums: dist/SHA256SUMS.registry
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: files
          path: dist/
          if-no-files-found: error
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: package
          path: dist/raftq_k8s-*
          if-no-files-found: error

  github:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write # to create the GitHub release
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: files
          path: dist
      - name: Create the GitHub release if it does not exist
        run: |
          mv dist/RELEASE_NOTES.md .
          gh release view "$GITHUB_REF_NAME" ||
            gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file RELEASE_NOTES.md
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

  pypi:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write # for PyPI's trusted publishing, which needs no password
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: package
          path: dist
      - uses: pypa/gh-action-pypi-publish@dc37677b2e1c63e2034f94d8a5b11f265b73ba33 # v1.14.2
        with:
          skip-existing: true # lets you rerun this job after it has uploaded some of the files
