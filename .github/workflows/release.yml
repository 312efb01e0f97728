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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - uses: docker/setup-qemu-action@99012661954931238ded8c8b007157a8430204e1 # v4.4.0
        with:
          platforms: arm64
      - uses: docker/setup-buildx-action@f87e5991a6d7451dcb8d9637bfbc97413f497069 # v4.4.1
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
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: files
          path: dist/
          if-no-files-found: error
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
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
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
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
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: package
          path: dist
      - uses: pypa/gh-action-pypi-publish@7245906fb61fa33a13554f9d5fb856fe61758086 # v1.14.3
        with:
          skip-existing: true # lets you rerun this job after it has uploaded some of the files
