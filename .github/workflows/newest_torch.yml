# Runs the PyTorch tests on its newest release, every Monday.
# Checked with actionlint. This workflow has not run on a hosted service.
name: Newest PyTorch
on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: buildpack-deps:bookworm-scm  # only Debian 12 runs all tests
      # The tests of several hosts create network namespaces.
      options: --privileged --init --shm-size=12g
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: deploy/toolchain
      - uses: actions/cache/restore@v6
        with:
          path: ~/.cache/ccache
          key: ccache-x86-${{ github.sha }}
          restore-keys: ccache-x86-
      - run: deploy/dev/newest_torch
