name: Set up
description: Python, Go, Node.js, micromamba and etcd's Raft scenarios, in a Debian container. `.ci/packages` and make install the rest.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
      with:
        go-version-file: tools/stock36/go.mod
        cache-dependency-path: tools/stock3*/go.sum
    - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    # The builds of actions/setup-python need the runner's glibc, which is newer than the container's.
    - run: |
        micromamba create --yes --prefix /opt/python --channel conda-forge "python=$(cat .python-version)"
        echo /opt/python/bin >> "$GITHUB_PATH"
      shell: bash
    # tests/compat reads the history, and the checkout belongs to another user than the container's.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with:
        repository: etcd-io/raft
        ref: cdfbeed3149e6dd1c7881853d8ed5993ffcd6be2
        path: .stock/raft
        persist-credentials: false
    # With this variable, missing scripts fail the tests instead of skipping them.
    - run: |
        mkdir .stock/raft-scenarios && cd .stock/raft-scenarios
        ln -s ../raft/testdata interaction
        ln -s ../raft/quorum/testdata quorum
        ln -s ../raft/confchange/testdata confchange
        echo "KVORUM_RAFT_SCENARIOS=$PWD" >> "$GITHUB_ENV"
      shell: bash
