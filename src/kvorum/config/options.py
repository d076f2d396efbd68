"""The options that `kvorum.embed` obeys: it makes a whole member from a server and its ports.

Source: docs/facts/flags.md, "Flags".
"""

from __future__ import annotations

from kvorum.option import Kind, Options, Section, option, part, refused

LEAVE_KVORUM, LEAVE_ETCD = LEAVE_FORMATS = ("kvorum", "etcd")


@part
class DiscoveryOptions(Options):
    """How the members of a new cluster find each other, if they are not named one by one."""

    discovery: str = option(
        "", "URL of a token at a discovery service of version 2.", Section.CLUSTERING
    )
    discovery_proxy: str = option(
        "", "HTTP proxy by which that service is reached.", Section.CLUSTERING, secret=True
    )
    discovery_srv: str = option(
        "", "Domain whose DNS SRV records name the founding members.", Section.CLUSTERING
    )
    discovery_srv_name: str = option(
        "", "Suffix of the service's name in those records.", Section.CLUSTERING
    )
    discovery_endpoints: tuple[str, ...] = option(
        (),
        "Comma-separated endpoints of the etcd by which founding members find each other.",
        Section.CLUSTERING,
        kind=Kind.ENDPOINTS,
    )
    discovery_token: str = option(
        "", "Which of the clusters that meet there this is.", Section.CLUSTERING
    )
    discovery_dial_timeout_s: float = option(
        2.0, "Time for a connection to the discovery service.", Section.CLUSTERING
    )
    discovery_request_timeout_s: float = option(
        5.0, "Time for a request to it.", Section.CLUSTERING
    )
    discovery_keepalive_time_s: float = option(
        2.0, "Quiet time after which it is pinged.", Section.CLUSTERING
    )
    discovery_keepalive_timeout_s: float = option(
        6.0, "Time in which it must answer.", Section.CLUSTERING
    )
    discovery_insecure_transport: bool = option(
        True,
        "Speak to endpoints without a scheme without TLS, unless TLS files are named.",
        Section.CLUSTERING,
    )
    discovery_cert: str = option(
        "", "Certificate to show to the discovery service.", Section.CLUSTERING
    )
    discovery_key: str = option("", "Key of that certificate.", Section.CLUSTERING)
    discovery_cacert: str = option(
        "", "CA that its certificate is checked with.", Section.CLUSTERING
    )
    discovery_user: str = option(
        "", "'name', or 'name:password', of a user of it.", Section.CLUSTERING, secret=True
    )
    discovery_password: str = option(
        "",
        "Password of that user, if not given with the name.",
        Section.CLUSTERING,
        secret=True,
    )
    discovery_fallback = refused(
        "exit",
        Section.CLUSTERING,
        kind=Kind.CHOICE,
        choices=("exit", "proxy"),
        refusal='v2 proxy is deprecated, and --discovery-fallback can\'t be configured as "{}"',
    )
    discovery_insecure_skip_tls_verify = refused(
        "false",
        Section.CLUSTERING,
        kind=Kind.BOOL,
        refusal="--discovery-insecure-skip-tls-verify is not supported: gRPC for Python always "
        "checks certificates; name the CA in --discovery-cacert",
    )


@part
class ListenOptions(Options):
    """What is served where. A port of 0 means any free one; lists of URLs are kept sorted."""

    listen_peer_urls: tuple[str, ...] = option(
        ("http://localhost:2380",),
        "Comma-separated URLs to listen on for other members.",
        Section.MEMBER,
        kind=Kind.URLS,
    )
    listen_client_urls: tuple[str, ...] = option(
        ("http://localhost:2379",),
        "Comma-separated URLs to listen on for clients.",
        Section.MEMBER,
        kind=Kind.URLS,
    )
    listen_client_http_urls: tuple[str, ...] = option(
        (),
        "Comma-separated URLs for plain HTTP; 'listen-client-urls' then has gRPC alone.",
        Section.MEMBER,
        kind=Kind.OPTIONAL_URLS,
    )
    listen_metrics_urls: tuple[str, ...] = option(
        (),
        "Comma-separated URLs to serve probes and metrics on.",
        Section.PROFILING,
        kind=Kind.OPTIONAL_URLS,
    )


@part
class ProcessOptions(Options):
    """How the process behaves."""

    memory_mlock: bool = option(
        False,
        "Keep the process, pages of the database included, in RAM once they are there.",
        Section.MEMBER,
        experimental=True,
    )
    socket_reuse_port: bool = option(
        False,
        "Let other processes listen on the same ports (SO_REUSEPORT).",
        Section.MEMBER,
    )
    socket_reuse_address = refused(
        "false",
        Section.MEMBER,
        "SO_REUSEADDR is always set, here as in etcd on Linux.",
        kind=Kind.BOOL,
        inert=("true",),
    )
    leave_format: str = option(
        LEAVE_KVORUM,
        "Whose data directory a member leaves when it is stopped: 'kvorum' or 'etcd', on which "
        "stock etcd starts. It is always 'etcd' while a downgrade is under way.",
        Section.KVORUM,
        choices=LEAVE_FORMATS,
    )


@part
class TracingOptions(Options):
    """Who is told of gRPC calls; see `kvorum.embed.tracing`."""

    enable_distributed_tracing: bool = option(
        False,
        "Tell an OpenTelemetry collector of gRPC calls. Needs the extra `tracing`.",
        Section.TRACING,
        experimental=True,
    )
    distributed_tracing_address: str = option(
        "localhost:4317",
        "Where the collector takes OTLP by gRPC, without TLS.",
        Section.TRACING,
        experimental=True,
    )
    distributed_tracing_service_name: str = option(
        "etcd",
        "Name of the service; the same for all members.",
        Section.TRACING,
        experimental=True,
    )
    distributed_tracing_instance_id: str = option(
        "",
        "Id of this member there, of its own; none when empty.",
        Section.TRACING,
        experimental=True,
    )
    distributed_tracing_sampling_rate: int = option(
        0,
        "Calls in a million to tell of, besides those of a caller that is traced.",
        Section.TRACING,
        kind=Kind.INT,
        experimental=True,
    )
