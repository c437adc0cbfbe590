# Tests every change, and builds all that a release publishes.
# Checked with actionlint. This workflow has not run on a hosted service.
name: CI
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  debian:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: x86  # without the CUDA toolkit
            runner: ubuntu-24.04
            command: .ci/run && deploy/deb
          - name: arm
            runner: ubuntu-24.04-arm
            command: >-
              deploy/demo && deploy/deb && ninja -C build/release -j 4 tests &&
              ctest --test-dir build/release -L unit -j 4 --output-on-failure
          - name: mixed
            runner: ubuntu-24.04
            command: deploy/dev/arm
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    container:
      image: buildpack-deps:bookworm-scm  # only Debian 12 runs all tests
      # The fault tests create network and mount namespaces.
      options: --privileged --init --shm-size=12g
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0  # deploy/lint reads the history
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: deploy/toolchain
      - uses: actions/cache@v6
        with:
          path: ~/.cache/ccache
          key: ccache-${{ matrix.name }}-${{ github.sha }}
          restore-keys: ccache-${{ matrix.name }}-
      - run: ${{ matrix.command }}
      - uses: actions/upload-artifact@v7
        if: matrix.name != 'mixed'
        with:
          name: package-deb-${{ runner.arch }}
          path: build/dist/*.deb
          if-no-files-found: error

  # Compiles the CUDA code with nvcc, and tests it on the emulator of tests/device.
  cuda:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      # deploy/packages.txt has the names of Ubuntu 24.04.
      image: nvidia/cuda:13.5.0-devel-ubuntu24.04
      options: --init --shm-size=4g
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: deploy/toolchain
      - run: dpkg -s libnccl-dev || (apt-get update && apt-get install -y libnccl-dev)
      - run: >-
          . deploy/lib.sh && prepare paramo paramo-{coordinator,server,worker}
          paramo_{cuda,nccl,python} device_test
      - run: ctest --test-dir build/release -R '^device\.' --no-tests=error --output-on-failure

  wheel:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - name: Make room for two releases of PyTorch
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: deploy/wheel
      - name: Allow the user namespace of deploy/dev/check_wheel
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: deploy/dev/check_wheel
      - uses: actions/upload-artifact@v7
        with:
          name: package-wheel-${{ runner.arch }}
          path: build/dist/*.whl
          if-no-files-found: error

  image:
    strategy:
      fail-fast: false
      matrix:
        include:
          - tag: amd64
            runner: ubuntu-24.04
          - tag: arm64
            runner: ubuntu-24.04-arm
          - tag: cuda
            runner: ubuntu-24.04
            options: --target cuda --build-arg BASE=nvidia/cuda:13.5.0-devel-ubuntu24.04
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      TAG: ${{ matrix.tag }}
    steps:
      - uses: actions/checkout@v7
      - name: Make room for the toolchains
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - run: docker build -f deploy/docker/Dockerfile -t "paramo:$TAG" ${{ matrix.options }} .
      - run: docker run --rm "paramo:$TAG" paramo-worker --version
      - run: docker save -o "$TAG.tar" "paramo:$TAG"
      - uses: actions/upload-artifact@v7
        if: github.ref_type == 'tag'
        with:
          name: image-${{ matrix.tag }}
          path: ${{ matrix.tag }}.tar
          if-no-files-found: error
