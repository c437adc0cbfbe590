# Checked with actionlint. This workflow has not run on a hosted service.
name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: buildpack-deps:bookworm-scm
      # The fault tests create network and mount namespaces.
      options: --privileged --init --shm-size=12g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # deploy/lint reads the history
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: ~/.cache/ccache
          key: ccache-${{ github.sha }}
          restore-keys: ccache-
      - run: .ci/run
