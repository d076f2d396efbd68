"""Frontend workers: processes that terminate TLS, HTTP/2 and gRPC for the member.

    client ── TLS, HTTP/2 ──▶ worker ── unary calls, batched ──▶ member
                                └───── relayed streams and connections ──▶ its `Listener`

A member serves requests on one thread, so offloading protocol work raises its throughput. `worker`
and its imports run in the worker; `member_side` and `supervisor` run in the member.
"""
