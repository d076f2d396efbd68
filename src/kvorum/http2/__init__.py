"""The subset of HTTP/2 that gRPC and small HTTP responses need.

`connection` (the server side) and `client` are sans-I/O: bytes in, bytes out. They are hand-written
for speed (a put takes 38 µs of CPU against 66 µs on an ASGI server, a get 13 against 40;
docs/internals/dependencies.md), and because gRPC needs control of keepalive pings, flow control and
shutdown.

Source: RFC 9113 (HTTP/2), RFC 7541 (HPACK).
"""
