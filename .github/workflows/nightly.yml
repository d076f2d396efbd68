name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        target: [test-all, test-node, soak, simulate MINUTES=120]
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    container:
      image: buildpack-deps:bookworm
      options: --privileged --init # network namespaces, mounts and /dev/kvm
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/packages
      - run: make ${{ matrix.target }}
      - if: ${{ !cancelled() && matrix.target == 'test-all' }}
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: coverage
          path: build/coverage
