# A tag `vVERSION` publishes a release. This file has only been linted; the tested logic is in xtask/src/dist.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        # `dist` runs the programs that it packages, so it cannot cross-build.
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The packages contain the builder's glibc, and the tests use that of Debian 12.
    container: rust:1.100-bookworm
    env:
      # The checkout belongs to the runner's user, and the container runs as root.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v4
      - run: cargo xtask release-check tag "$GITHUB_REF_NAME"
      - run: cargo xtask dist
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: target/dist
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target/builds
      - run: cargo xtask release-assets target/builds/amd64 target/builds/arm64 target/assets
      - env:
          GH_TOKEN: ${{ github.token }}
          CHANGELOG: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}/CHANGELOG.md
        run: >-
          gh release create "$GITHUB_REF_NAME" target/assets/* --verify-tag
          --title "Kvorum ${GITHUB_REF_NAME#v}" --notes "Read the [changelog]($CHANGELOG) before you upgrade."
