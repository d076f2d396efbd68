"""The TCP proxy (`etcd gateway`) and the gRPC proxy (`etcd grpc-proxy`).

tcp_proxy        the gateway: forwards connections without inspecting them
proxy            the gRPC proxy: listeners, services and the upstream client
services         most RPCs are forwarded (`forward`) with the caller's token (`connections`)
kv               serializable ranges, served from the `cache`
watches          a client's Watch stream; `watch_broadcast` coalesces watches upstream
leases           coalesced keep-alives
members          MemberList and proxy registration
namespace        key prefixing
endpoints        health and metrics over HTTP
discovery        DNS SRV discovery of the members
"""
