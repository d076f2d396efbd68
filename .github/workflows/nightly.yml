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
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/packages
      - run: make ${{ matrix.target }}
      - if: ${{ !cancelled() && matrix.target == 'test-all' }}
        uses: actions/upload-artifact@v4
        with:
          name: coverage
          path: build/coverage
