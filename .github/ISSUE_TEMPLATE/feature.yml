name: Feature request
description: Something that Kvorum should do.
body:
  - type: textarea
    id: task
    attributes:
      label: What do you want to do, and how do you do it today?
    validations:
      required: true
  - type: textarea
    id: precedent
    attributes:
      label: Does etcd or one of its tools do it?
      description: Name the version, and the flag, command or RPC.
