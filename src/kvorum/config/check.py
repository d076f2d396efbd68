"""Validation of a `Config`, with etcd's order of checks and error texts.

Source: docs/facts/flags.md, "Invalid settings"; order and texts checked against 3.5.1.
"""

import ipaddress
from collections.abc import Iterable
from dataclasses import fields

from kvorum.auth.options import check_auth
from kvorum.base.option import OPTION, Option, Options, flag_name
from kvorum.cluster.urls import escaped, parse_url, split_url
from kvorum.config.protection import check_protection
from kvorum.config.tls import check_tls
from kvorum.errors import ConfigError
from kvorum.golang.text import NS_PER_S, format_duration
from kvorum.logs.outputs import check_log_settings
from kvorum.mvcc.retention import parse_retention
from kvorum.proto.versions import Version, server_version
from kvorum.server.options import CLUSTER_STATES, V2_PHASES
lazy from kvorum.config.config import Config

ELECTION_TIMEOUT_MS_MAX = 50_000
ELECTION_TO_HEARTBEAT_MIN = 5
SAMPLING_RATE_MAX = 1_000_000
METRICS_LEVELS = ("basic", "extensive")
NAME_LISTS_SINCE = Version(3, 5)
"""Earlier versions have one allowed name, which is unset if it is empty."""

_V3_DISCOVERY = (
    "discovery_token",
    "discovery_endpoints",
    "discovery_cert",
    "discovery_key",
    "discovery_cacert",
    "discovery_user",
    "discovery_password",
)


def not_supported(what: str) -> ConfigError:
    """Return the error for an etcd feature that Kvorum lacks."""
    return ConfigError(f"{what} is not supported by this version of Kvorum")


def check(config: Config) -> None:
    """Raise ConfigError for the first problem in a whole configuration."""
    check_log_settings(config)
    _check_bind(config.listen_peer_urls)
    _check_bind(config.listen_client_urls)
    _check_bind(config.listen_client_http_urls)
    _check_bind(config.listen_metrics_urls)
    for url in config.listen_client_http_urls:
        if url in config.listen_client_urls and not parse_url(url).is_any_port:
            raise ConfigError(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same "
                f"url {url}"
            )
    if config.metrics not in METRICS_LEVELS:
        known = ", ".join(METRICS_LEVELS)
        raise ConfigError(f'unknown level of metrics "{config.metrics}" (known: {known})')
    _check_hosts(config.initial_advertise_peer_urls, "--initial-advertise-peer-urls")
    _check_hosts(config.advertise_client_urls, "--advertise-client-urls")
    _check_discovery(config)
    _check_ticks(config)
    if config.initial_cluster_state not in CLUSTER_STATES:
        raise ConfigError(f'unexpected clusterState "{config.initial_cluster_state}"')
    parse_retention(config.auto_compaction_mode, config.auto_compaction_retention)
    _check_defragmenting(config)
    if config.enable_distributed_tracing:
        _check_sampling(config.distributed_tracing_sampling_rate)
    if config.lease_checkpoint_persist and not config.lease_checkpoint:
        raise ConfigError(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate "
            "LeaseCheckpoint"
        )
    if config.compact_hash_check_time_s <= 0:
        shown = format_duration(round(config.compact_hash_check_time_s * NS_PER_S))
        raise ConfigError(f"--compact-hash-check-time must be >0 (set to {shown})")
    if config.v2_deprecation not in V2_PHASES:
        raise ConfigError(f'invalid value "{config.v2_deprecation}" for --v2-deprecation')
    check_tls(config)
    check_auth(config)
    _check_tls_files(config)
    check_protection(config)
    server_version(config.emulated_version)
    check_bounds(config)


def check_bounds(options: Options) -> None:
    """Raise ConfigError for the first value below `least`, the minimum that its option declares."""
    for field in fields(options):
        option: Option | None = field.metadata.get(OPTION)
        if option is None or option.least is None or getattr(options, field.name) >= option.least:
            continue
        problem = f"be at least {option.least}" if option.least else "not be negative"
        raise ConfigError(f"--{flag_name(field.name, option)} must {problem}")


def check_allowed_names(config: Config) -> None:
    """Reject a list of allowed names that holds only empty ones, as an unset variable makes it.

    etcd then admits no certificate that has a name. To take the list as unset would admit all.

    Raises:
        ConfigError: For such a list on a port that asks for certificates.
    """
    for_clients = config.client_cert_auth or config.trusted_ca_file
    for_peers = config.peer_client_cert_auth or config.peer_trusted_ca_file
    for flag, names, is_checked in (
        ("client-cert-allowed-hostname", config.client_cert_allowed_hostname, for_clients),
        ("peer-cert-allowed-cn", config.peer_cert_allowed_cn, for_peers),
        ("peer-cert-allowed-hostname", config.peer_cert_allowed_hostname, for_peers),
    ):
        if is_checked and names and not any(names) and config.version >= NAME_LISTS_SINCE:
            raise ConfigError(
                f"--{flag} is empty, which allows no name; list the allowed names, or remove the "
                "flag to allow every certificate of the CA"
            )


def _check_tls_files(config: Config) -> None:
    if not (config.cert_file or config.auto_tls):
        for url in (*config.listen_client_urls, *config.listen_client_http_urls):
            if parse_url(url).secure:
                raise ConfigError(
                    "TLS key/cert (--cert-file, --key-file) must be provided for client url "
                    f"{url} with HTTPS scheme"
                )
        if any(parse_url(url).secure for url in config.listen_metrics_urls):
            raise ConfigError(
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure "
                "url"
            )
    if not (config.peer_cert_file or config.peer_auto_tls):
        for place in map(parse_url, config.listen_peer_urls):
            if place.secure:
                raise ConfigError(
                    f"cannot listen on TLS for {place.address or place.socket_path}: KeyFile and "
                    "CertFile are not presented (--peer-key-file, --peer-cert-file)"
                )


def _check_defragmenting(config: Config) -> None:
    for flag, read in (
        ("kvorum-defrag-schedule", lambda: config.defrag_schedule),
        ("kvorum-defrag-rule", lambda: config.defrag_rule),
    ):
        try:
            read()
        except ConfigError as error:
            raise ConfigError(f"--{flag}: {error}") from None


def _check_sampling(rate: int) -> None:
    problem = ""
    if rate < 0:
        problem = "tracing sampling rate must be positive"
    elif rate > SAMPLING_RATE_MAX:
        problem = f"tracing sampling rate must be less than {SAMPLING_RATE_MAX}"
    if problem:
        # The misspelling is etcd's.
        raise ConfigError(f"distributed tracing configurition is not valid: ({problem})")


def _check_discovery(config: Config) -> None:
    """Source: etcd 3.6 server/embed (Validate), read."""
    if config.discovery:
        url = split_url(config.discovery)
        if url.scheme not in {"http", "https"} or not url.address:
            raise ConfigError(
                f"--discovery must be a URL with the scheme http or https ({config.discovery})"
            )
    if config.discovery_proxy and any(getattr(config, name) for name in _V3_DISCOVERY):
        raise ConfigError(
            "both v2 discovery settings (discovery, discovery-proxy) and v3 discovery settings "
            f"({', '.join(_V3_DISCOVERY).replace('_', '-')}) are set"
        )
    if bool(config.discovery_endpoints) != bool(config.discovery_token):
        raise ConfigError("both --discovery-token and --discovery-endpoints must be set")
    if any(not endpoint.strip() for endpoint in config.discovery_endpoints):
        raise ConfigError("--discovery-endpoints must not contain empty endpoints")


def _check_ticks(config: Config) -> None:
    heartbeat, election = config.heartbeat_interval_ms, config.election_timeout_ms
    if heartbeat <= 0:
        raise ConfigError(f"--heartbeat-interval must be >0 (set to {heartbeat}ms)")
    if election <= 0:
        raise ConfigError(f"--election-timeout must be >0 (set to {election}ms)")
    if ELECTION_TO_HEARTBEAT_MIN * heartbeat > election:
        raise ConfigError(
            f"--election-timeout[{election}ms] should be at least as "
            f"{ELECTION_TO_HEARTBEAT_MIN} times as --heartbeat-interval[{heartbeat}ms]"
        )
    if election > ELECTION_TIMEOUT_MS_MAX:
        raise ConfigError(
            f"--election-timeout[{election}ms] is too long, and should be set less than "
            f"{ELECTION_TIMEOUT_MS_MAX}ms"
        )


def _check_bind(urls: Iterable[str]) -> None:
    """Reject host names, which may resolve to several addresses or change over time."""
    for text in urls:
        url = parse_url(text)
        if not url.is_unix and url.host != "localhost" and not _is_ip(url.host):
            raise ConfigError(f"expected IP in URL for binding ({escaped(text)})")


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _check_hosts(urls: tuple[str, ...], flag: str) -> None:
    for text in urls:
        url = parse_url(text)
        if not url.is_unix and not url.host:
            joined = ",".join(urls)
            raise ConfigError(
                f'{flag} "{joined}" must be "host:port" (unexpected empty host ({text}))'
            )
