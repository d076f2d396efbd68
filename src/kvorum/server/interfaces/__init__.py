"""The interfaces through which `rpc` and `peer` use a member.

`clients` and `peers` hold the Protocols. Their methods return pending responses: a `proposal`, or
a `scheduling.long_reads.LongRead`.
"""
