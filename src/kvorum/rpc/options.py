"""The options that `kvorum.rpc` obeys.

Source: docs/facts/flags.md, "Flags".
"""

from __future__ import annotations

from kvorum.option import Kind, Options, Section, option, part
from kvorum.server.options import ServerOptions


@part
class CallOptions(Options):
    """What is told of calls and of the process."""

    enable_pprof: bool = option(
        False,
        "Serve stacks and sampled profiles under '/debug/pprof/' of the client URLs.",
        Section.PROFILING,
    )
    metrics: str = option(
        "basic",
        "'basic', or 'extensive' to show how long each gRPC call took.",
        Section.PROFILING,
        zero="basic",
    )
    warning_unary_request_duration_s: float = option(
        0.3,
        "Unary calls that take longer are told in the log.",
        Section.LOGGING,
        zero=0.3,
        least=0,
        experimental=True,
    )


@part
class ConnectionOptions(Options):
    """How connections of clients behave, and what may be asked on them."""

    front_processes: int = option(
        0,
        "Processes that speak TLS and HTTP/2 with clients for the member; -1: by the number of "
        "cores, none on one or two.",
        Section.MEMBER,
        least=-1,
    )
    max_concurrent_streams: int = option(
        2**32 - 1,
        "Most calls at the same time on one connection.",
        Section.MEMBER,
        kind=Kind.UINT32,
        zero=2**32 - 1,
        least=0,
    )
    grpc_keepalive_min_time_s: float = option(
        5.0,
        "A client that pings more often than this is disconnected.",
        Section.MEMBER,
        least=0,
    )
    grpc_keepalive_interval_s: float = option(
        7_200.0,
        "Quiet time after which a client is pinged; 0: never.",
        Section.MEMBER,
        least=0,
    )
    grpc_keepalive_timeout_s: float = option(
        20.0,
        "Time in which a pinged client must answer; 0: for ever.",
        Section.MEMBER,
        least=0,
    )
    enable_grpc_gateway: bool = option(
        True, "Serve the methods as JSON by plain HTTP too.", Section.MEMBER
    )
    cors: tuple[str, ...] = option(
        ("*",),
        "Comma-separated origins of web pages that may read answers (CORS); '*': all.",
        Section.SECURITY,
        kind=Kind.ORIGINS,
    )
    host_whitelist: tuple[str, ...] = option(
        ("*",),
        "Comma-separated names that plain HTTP requests without TLS may come to; '*': all.",
        Section.SECURITY,
        kind=Kind.HOSTS,
    )


class RpcConfig(ServerOptions, CallOptions, ConnectionOptions):
    """The configuration as `rpc` sees it; every `Listener` and `CallServer` has it as `config`."""
