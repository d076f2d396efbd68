"""The fields of the log line `starting an etcd server`.

Source: etcd server/embed/etcd.go; names, order and formats checked against 3.5.36 and 3.6.
"""

import os
import sys
from typing import Any, Final

import kvorum
from kvorum.cluster.urls import format_initial_cluster
from kvorum.config.config import Config
from kvorum.config.gates import GATES
from kvorum.embed.bootstrap import initial_cluster
from kvorum.golang.text import duration_text, format_duration
from kvorum.proto.alarms import QUOTA_BYTES_DEFAULT
from kvorum.proto.versions import Version
from kvorum.server.api.metrics import IS_COMPILED
from kvorum.wal import exists

GIT_SHA: Final = f"kvorum-{kvorum.__version__}"
GO_VERSION: Final = f"none (CPython {sys.version.split()[0]}{', compiled' * IS_COMPILED})"
_BLANK: Final = "<redacted>"
_GO_MACHINES: Final = {"x86_64": "amd64", "aarch64": "arm64"}

_SINCE_36: Final = (
    "experimental_local_address",
    "feature_gates",
    "discovery_token",
    "discovery_endpoints",
    "discovery_dial_timeout",
    "discovery_request_timeout",
    "discovery_keepalive_time",
    "discovery_keepalive_timeout",
    "discovery_insecure_transport",
    "discovery_insecure_skip_tls_verify",
    "discovery_cert",
    "discovery_key",
    "discovery_cacert",
    "discovery_user",
    "max_learners",
    "v2_deprecation",
)
_UNTIL_35: Final = ("compact_check_time_enabled",)


def go_platform() -> tuple[str, str]:
    """Return GOOS and GOARCH for this machine."""
    machine = os.uname().machine
    return sys.platform, _GO_MACHINES.get(machine, machine)


def start_fields(config: Config) -> dict[str, Any]:
    """Return the fields in etcd's order, with underscores for hyphens.

    Raises:
        ConfigError: `--initial-cluster` is needed and malformed.
    """
    initialized = exists(config.wal_path)
    fields = {
        **_process(config),
        "member_initialized": initialized,
        **_member(config),
        **_cluster(config, initialized),
        **_maintenance(config),
        **_discovery(config),
        "downgrade_check_interval": duration_text(config.downgrade_check_time_s),
        "max_learners": config.max_learners,
        "v2_deprecation": config.v2_deprecation,
    }
    unknown = _UNTIL_35 if config.version >= Version(3, 6) else _SINCE_36
    return {name: value for name, value in fields.items() if name not in unknown}


def _process(config: Config) -> dict[str, Any]:
    system, machine = go_platform()
    return {
        "etcd_version": str(config.version),
        "git_sha": GIT_SHA,
        "go_version": GO_VERSION,
        "go_os": system,
        "go_arch": machine,
        "max_cpu_set": len(os.sched_getaffinity(0)),
        "max_cpu_available": os.cpu_count(),
    }


def _member(config: Config) -> dict[str, Any]:
    return {
        "name": config.name,
        "data_dir": str(config.data_path),
        "wal_dir": str(config.wal_dir),
        "wal_dir_dedicated": str(config.wal_dir),
        "member_dir": str(config.member_path),
        "force_new_cluster": config.force_new_cluster,
        "heartbeat_interval": duration_text(config.heartbeat_interval_s),
        "election_timeout": duration_text(config.election_timeout_s),
        "initial_election_tick_advance": config.initial_election_tick_advance,
        "snapshot_count": config.snapshot_count,
        "max_wals": config.max_wals,
        "max_snapshots": config.max_snapshots,
        "snapshot_catchup_entries": config.snapshot_catchup_entries,
        "initial_advertise_peer_urls": config.initial_advertise_peer_urls,
        "listen_peer_urls": config.listen_peer_urls,
        "advertise_client_urls": config.advertise_client_urls,
        "listen_client_urls": config.listen_client_urls,
        "listen_metrics_urls": config.listen_metrics_urls,
        "experimental_local_address": config.local_address,
        "cors": sorted(config.cors),
        "host_whitelist": sorted(config.host_whitelist),
    }


def _cluster(config: Config, initialized: bool) -> dict[str, Any]:
    members, token = ("", "") if initialized else _initial_members(config)
    return {
        "initial_cluster": members,
        "initial_cluster_state": config.initial_cluster_state,
        "initial_cluster_token": token,
        "quota_backend_bytes": config.quota_backend_bytes or QUOTA_BYTES_DEFAULT,
        "max_request_bytes": config.max_request_bytes,
        "max_concurrent_streams": config.max_concurrent_streams,
        "pre_vote": config.pre_vote,
        "feature_gates": _changed_gates(config),
    }


def _maintenance(config: Config) -> dict[str, Any]:
    retention = format_duration(config.retention.amount if config.retention else 0)
    return {
        "initial_corrupt_check": config.initial_corrupt_check,
        "corrupt_check_time_interval": duration_text(config.corrupt_check_time_s),
        "compact_check_time_enabled": config.compact_hash_check,
        "compact_check_time_interval": duration_text(config.compact_hash_check_time_s),
        "auto_compaction_mode": config.auto_compaction_mode,
        "auto_compaction_retention": retention,
        "auto_compaction_interval": retention,
    }


def _discovery(config: Config) -> dict[str, Any]:
    return {
        "discovery_url": config.discovery,
        "discovery_proxy": config.discovery_proxy.rpartition("@")[2],  # without credentials
        "discovery_token": _BLANK if config.discovery_token else "",
        "discovery_endpoints": ",".join(config.discovery_endpoints),
        "discovery_dial_timeout": duration_text(config.discovery_dial_timeout_s),
        "discovery_request_timeout": duration_text(config.discovery_request_timeout_s),
        "discovery_keepalive_time": duration_text(config.discovery_keepalive_time_s),
        "discovery_keepalive_timeout": duration_text(config.discovery_keepalive_timeout_s),
        "discovery_insecure_transport": config.discovery_insecure_transport,
        "discovery_insecure_skip_tls_verify": config.discovery_insecure_skip_tls_verify,
        "discovery_cert": config.discovery_cert,
        "discovery_key": config.discovery_key,
        "discovery_cacert": config.discovery_cacert,
        "discovery_user": config.discovery_user.partition(":")[0],
    }


def _initial_members(config: Config) -> tuple[str, str]:
    """Return the initial cluster as known before discovery, and its token."""
    named = {config.name: config.initial_advertise_peer_urls}
    token = config.discovery or config.discovery_token
    if token:
        return format_initial_cluster(named), config.discovery or _BLANK
    if not config.discovery_srv:
        named = initial_cluster(config)
    return format_initial_cluster(named), config.initial_cluster_token


def _changed_gates(config: Config) -> str:
    """Return the non-default feature gates, in the syntax of `--feature-gates`."""
    return ",".join(
        f"{name}={str(not gate.default).lower()}"
        for name, gate in GATES.items()
        if gate.field and getattr(config, gate.field) != gate.default
    )
