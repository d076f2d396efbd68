name: Set up
description: Go and micromamba, in a Debian container. `.ci/packages` and make install the rest.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v5
      with:
        go-version-file: tools/stock36/go.mod
        cache-dependency-path: tools/stock3*/go.sum
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    # tests/compat reads the history, and the checkout belongs to another user than the container's.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
