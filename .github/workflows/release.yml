# Publishes a release when the tag vVERSION is pushed. See docs/guides/install.md#publish-a-release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        architecture: [amd64, arm64]
    runs-on: ubuntu-24.04
    # Debian 12, on which the packages are tested, with rustup. arm64 is cross-compiled.
    container: rust:1-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: packaging/release build "$ARCHITECTURE" target/package
        env:
          ARCHITECTURE: ${{ matrix.architecture }}
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: target/package
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target/artifacts
      - run: packaging/release publish target/artifacts/amd64 target/artifacts/arm64
        env:
          GH_TOKEN: ${{ github.token }}
