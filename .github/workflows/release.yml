# Publishes a release, its image and its manual when the tag vVERSION is pushed. It does not wait for
# ci.yml, but an advisory that deny.toml does not list stops it. A version with a hyphen becomes a pre-release.
# The .rpm is not signed. The value for SKIFF_RELEASE_URL is the repository's address followed by
# /releases/download/TAG, which the published install.sh knows.
#
# The repository's settings:
# - The variables DEBFULLNAME and DEBEMAIL name the packages' maintainer.
# - With the variable IMAGE_REPOSITORY (HOST/NAME), the image is also pushed, with the login in the variable
#   IMAGE_USER and the secret IMAGE_PASSWORD. Its tag is the version, and the highest final one
#   is also `latest`.
# - The source of Pages must be GitHub Actions, and the environment github-pages must admit the tags v*. The
#   manual is published unless the version is a pre-release, or a higher one has been released.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  advisories:
    uses: ./.github/workflows/advisories.yml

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

  build-site:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
      pages: read
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/configure-pages@v5
        id: pages
      - run: packaging/site
        env:
          SKIFF_SITE_URL: ${{ steps.pages.outputs.base_url }}
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/site

  publish:
    needs: [advisories, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    outputs:
      is-newest: ${{ steps.publish.outputs.is-newest }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target/artifacts
      - run: packaging/release publish target/artifacts/amd64 target/artifacts/arm64
        id: publish
        env:
          GH_TOKEN: ${{ github.token }}

  publish-image:
    needs: publish
    # Without this variable, the images are only among the release's files.
    if: vars.IMAGE_REPOSITORY != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target/artifacts
      - run: command -v skopeo || { sudo apt-get update && sudo apt-get install -y skopeo; }
      - run: packaging/release push target/artifacts/amd64 target/artifacts/arm64
        env:
          IMAGE_REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
          IMAGE_USER: ${{ vars.IMAGE_USER }}
          IMAGE_PASSWORD: ${{ secrets.IMAGE_PASSWORD }}
          IS_NEWEST: ${{ needs.publish.outputs.is-newest }}

  # In the repository's settings, the source of Pages must be GitHub Actions, and the environment must admit
  # the tags v*.
  publish-site:
    needs: [build-site, publish]
    # There is one site, which neither a pre-release nor a patch of an older version replaces.
    if: needs.publish.outputs.is-newest == 'true'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    concurrency: pages
    permissions:
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - uses: actions/deploy-pages@v4
        id: deploy
