"""Front processes: they speak TLS, HTTP/2 and gRPC with clients, and the member answers.

    client ── TLS, HTTP/2 ──▶ front ── calls, many in one write ──▶ member
                                └──── streams, connections as they are ──▶ its `Listener`

A member answers on one thread, so what others can do for it lets it answer more. `front` and what
it imports run in a front, `member_side` and `supervisor` in the member.
"""
