name: Set up
description: Go and micromamba, in a Debian container. `.ci/packages` and make install the rest.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with:
        go-version-file: tools/stock36/go.mod
        cache-dependency-path: tools/stock3*/go.sum
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    # tests/compat reads the history, and the checkout belongs to another user than the container's.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
