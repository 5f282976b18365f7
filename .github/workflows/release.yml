name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/change.yml
    with:
      stages: --all

  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests of the packaged binary build the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/container deploy/release "$GITHUB_REF_NAME"
        env:
          PACKAGES: apache2-utils nghttp2-client wrk
      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: target/release-files
          if-no-files-found: error

  # A job of its own, so that no build script runs with the permission to write.
  draft:
    needs: [test, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file NOTES.md pontoon* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
