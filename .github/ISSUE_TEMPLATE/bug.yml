name: Bug
description: Kvorum fails, or differs from stock etcd or from its documentation.
body:
  - type: markdown
    attributes:
      value: >-
        Do not report a vulnerability here: see SECURITY.md. Do not attach snapshots or data
        directories, which contain all of your keys.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: If stock etcd behaves differently, name its version.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: The commands or the program, and the members' flags, without passwords.
    validations:
      required: true
  - type: textarea
    id: version
    attributes:
      label: Version
      description: The output of `etcd --version`, or the version of `kvorum-client`.
      render: text
    validations:
      required: true
  - type: textarea
    id: diagnostics
    attributes:
      label: Logs and diagnostics
      description: >-
        The members' logs, and the file from `kvorum doctor --bundle=report.tar.gz`. That file has
        no keys, values or passwords, but it names your machines.
