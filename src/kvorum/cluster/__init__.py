"""The membership and the cluster version as replicated state, without I/O.

`server.membership` is how a running member proposes and reacts to changes of this state.
`ops.members` is the operator's tool, which changes it from outside through the client API.
"""
