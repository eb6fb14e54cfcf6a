# Builds the files of a release, and tries them on both architectures. They are the run's artifact `release`; nothing is
# published.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  HELM_VERSION: v4.2.0

jobs:
  build:
    runs-on: ubuntu-24.04
    # Programs that are linked on Debian 12 need only glibc 2.34.
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: azure/setup-helm@v5
        with:
          version: ${{ env.HELM_VERSION }}
      - run: apt-get update && apt-get install -y --no-install-recommends dpkg-dev python3-venv zip
      # The checkout belongs to the runner's user, not the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: packaging/release target/files
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/files
          if-no-files-found: error
          compression-level: 0

  check:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v5
        with:
          version: ${{ env.HELM_VERSION }}
      # This installs the version in .python-version, which the wheel requires.
      - uses: actions/setup-python@v7
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: target/files
      - run: packaging/check-release target/files
