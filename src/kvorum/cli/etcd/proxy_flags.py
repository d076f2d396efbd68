"""The flags of `etcd grpc-proxy start`, with the names and defaults of 3.6 (a superset of 3.5)."""

from typing import Any, Final

from kvorum.cli.etcd.gateway import DEFAULT_ENDPOINTS, DEFAULT_LISTEN
from kvorum.cli.shared.cobra import Command
from kvorum.cli.shared.pflag import (
    BOOL,
    DURATION,
    INT64,
    PATH,
    STRING,
    STRINGS,
    UINT64,
    Flag,
    Kind,
)
from kvorum.golang.text import NS_PER_S

UINT32_MAX: Final = 2**32 - 1
INT32_MAX: Final = 2**31 - 1
SEND_BYTES: Final = 1_572_864

Declared = tuple[tuple[str, Kind, Any, str], ...]
"""Name, type, default and help text."""

_LISTENING: Final[Declared] = (
    ("listen-addr", STRING, DEFAULT_LISTEN, "address to listen on"),
    ("metrics-addr", STRING, "", "additional URL that serves only /metrics and /health"),
    ("cert-file", PATH, "", "TLS server certificate for client connections"),
    ("key-file", PATH, "", "private key for that certificate"),
    ("trusted-ca-file", PATH, "", "CA bundle for verifying clients; requires mTLS"),
    ("client-crl-file", PATH, "", "certificate revocation list (CRL) for clients"),
    ("auto-tls", BOOL, False, "generate a self-signed certificate if none is given"),
    ("self-signed-cert-validity", UINT64, 1, "validity of that certificate, in years"),
    ("data-dir", PATH, "default.proxy", "directory for that certificate"),
    ("listen-cipher-suites", STRINGS, [], "comma-separated cipher suites for clients"),
    ("tls-min-version", STRING, "TLS1.2", "minimum TLS version for clients: TLS1.2 or TLS1.3"),
    ("tls-max-version", STRING, "", "maximum TLS version for clients"),
    ("max-concurrent-streams", UINT64, UINT32_MAX, "maximum streams per client connection"),
    ("grpc-keepalive-min-time", DURATION, 5 * NS_PER_S, "minimum interval between client pings"),
    (
        "grpc-keepalive-interval",
        DURATION,
        7200 * NS_PER_S,
        "idle time before a client is pinged (0 disables pings)",
    ),
    ("grpc-keepalive-timeout", DURATION, 20 * NS_PER_S, "timeout for a client's ping response"),
)
_CLUSTER: Final[Declared] = (
    ("endpoints", STRINGS, DEFAULT_ENDPOINTS, "comma-separated member endpoints"),
    (
        "endpoints-auto-sync-interval",
        DURATION,
        0,
        "interval for refreshing the endpoints from the member list (0 disables it)",
    ),
    ("discovery-srv", STRING, "", "domain whose DNS SRV records list the endpoints"),
    ("discovery-srv-name", STRING, "", "suffix of the SRV service name"),
    ("insecure-discovery", BOOL, False, "accept SRV endpoints without verifying them"),
    ("cacert", PATH, "", "CA bundle for verifying members (default: system CAs)"),
    ("cert", PATH, "", "TLS client certificate for connections to members"),
    ("key", PATH, "", "private key for that certificate"),
    (
        "insecure-skip-tls-verify",
        BOOL,
        False,
        "skip verification of members' certificates (insecure; for tests only)",
    ),
    ("max-send-bytes", INT64, SEND_BYTES, "maximum request size in bytes"),
    ("max-recv-bytes", INT64, INT32_MAX, "maximum response size in bytes"),
    ("dial-keepalive-time", DURATION, 0, "idle time before a member is pinged (0 means 10s)"),
    ("dial-keepalive-timeout", DURATION, 20 * NS_PER_S, "timeout for a member's ping response"),
    ("permit-without-stream", BOOL, False, "ping members even without active calls"),
)
_SERVICE: Final[Declared] = (
    ("namespace", STRING, "", "prefix to add to all keys, hidden from clients"),
    ("advertise-client-url", STRING, DEFAULT_LISTEN, "client URL to return in member lists"),
    ("resolver-prefix", STRING, "", "key prefix under which the proxies register"),
    ("resolver-ttl", INT64, 0, "TTL of the proxy's registration, in seconds"),
    ("debug", BOOL, False, "enable debug logging"),
    ("experimental-enable-grpc-logging", BOOL, False, "log every gRPC request"),
    ("enable-pprof", BOOL, False, "serve /debug/pprof/"),
    (
        "experimental-serializable-ordering",
        BOOL,
        False,
        "never return a revision older than an earlier response",
    ),
    ("experimental-leasing-prefix", STRING, "", "not supported"),
)
FLAGS: Final[Declared] = (*_LISTENING, *_CLUSTER, *_SERVICE)


def add_flags(command: Command) -> None:
    """Add the flags to `command`, with their defaults in the help text."""
    for name, kind, default, text in FLAGS:
        shown = f"  [default: {kind.show(default).strip('[]')}]" if default else ""
        command.flags.append(Flag(name=name, kind=kind, default=default, text=text + shown))
