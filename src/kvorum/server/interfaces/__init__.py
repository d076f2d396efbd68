"""The interfaces through which `rpc` and `peer` use a member.

`clients` and `peers` hold the Protocols. `proposal` and `read_scheduler` hold the pending responses
that their methods return.
"""
