"""The server flags and values that each etcd version removed.

The server uses this to decide what an emulated version accepts, and `kvorum upgrade check` to
predict what the next version rejects.

Source: tried with 3.2.21, 3.3.15, 3.4.23, 3.5.1, 3.6.16 and 3.7.5.
"""

from collections.abc import Mapping

from kvorum.proto.versions import Version

_MOVE_V2 = "migrate any remaining v2 data (`etcdutl check v2store`), then remove the flag"

_RENAMED = (
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
)
_GATES = {
    "compact-hash-check-enabled": "CompactHashCheck",
    "enable-lease-checkpoint": "LeaseCheckpoint",
    "enable-lease-checkpoint-persist": "LeaseCheckpointPersist",
    "initial-corrupt-check": "InitialCorruptCheck",
    "stop-grpc-service-on-defrag": "StopGRPCServiceOnDefrag",
    "txn-mode-write-with-shared-buffer": "TxnModeWriteWithSharedBuffer",
}

REMOVED_FLAGS: Mapping[Version, Mapping[str, str]] = {
    Version(3, 4): {
        "ca-file": "use --trusted-ca-file and --client-cert-auth",
        "peer-ca-file": "use --peer-trusted-ca-file and --peer-client-cert-auth",
    },
    Version(3, 5): {
        "debug": "use --log-level=debug",
        "experimental-backend-bbolt-freelist-type": "use --backend-bbolt-freelist-type",
        "log-output": "use --log-outputs",
        "log-package-levels": "use --log-level",
    },
    Version(3, 6): {
        "enable-v2": _MOVE_V2,
        "experimental-enable-v2v3": _MOVE_V2,
        "proxy": "use `etcd grpc-proxy`",
        "proxy-dial-timeout": "remove it",
        "proxy-failure-wait": "remove it",
        "proxy-read-timeout": "remove it",
        "proxy-refresh-interval": "remove it",
        "proxy-write-timeout": "remove it",
    },
    Version(3, 7): {
        "discovery": "remove it",
        "discovery-proxy": "remove it",
        **{f"experimental-{name}": f"use --{name}" for name in _RENAMED},
        **{
            f"experimental-{name}": f"set {gate} in --feature-gates"
            for name, gate in _GATES.items()
        },
    },
}
"""The removed flags and their replacements, by the version that rejects them."""

FLAG_VALUES: Mapping[Version, Mapping[str, tuple[str, ...]]] = {
    Version(3, 5): {"logger": ("zap",)},
    Version(3, 6): {
        "discovery-fallback": ("exit",),
        "v2-deprecation": ("write-only", "write-only-drop-data", "gone", "write-only-skip-check"),
    },
}
"""The flags that accept fewer values since a version, with the remaining values."""

_DISCOVERY_V3 = (
    "cacert",
    "cert",
    "dial-timeout",
    "endpoints",
    "insecure-skip-tls-verify",
    "insecure-transport",
    "keepalive-time",
    "keepalive-timeout",
    "key",
    "password",
    "request-timeout",
    "token",
    "user",
)
_FLAGS_SINCE_3_6 = frozenset(
    {*_RENAMED, *(f"discovery-{name}" for name in _DISCOVERY_V3), "feature-gates", "max-learners"}
)
_FILE_KEYS_SINCE_3_6 = frozenset(
    {
        *_RENAMED,
        "discovery-config",
        "experimental-peer-skip-client-san-verification",
        "experimental-warning-unary-request-duration",
        "max-learners",
        "skip-client-san-verification",
    }
)
_NO_FILE_KEYS = frozenset(
    {"discovery-config.client.secure.insecure-skip-verify", "experimental-snapshot-catchup-entries"}
)
"""Spellings that only Kvorum reads."""


def removed_in(flag: str) -> Version:
    """Return the version that removed a flag of `REMOVED_FLAGS`."""
    return min(version for version, flags in REMOVED_FLAGS.items() if flag in flags)


def lacks_flag(version: Version, flag: str) -> bool:
    """Return whether no patch of stock's `version` has a flag. Those added by 3.5 are not known."""
    if any(since <= version and flag in flags for since, flags in REMOVED_FLAGS.items()):
        return True
    return version < Version(3, 6) and flag in _FLAGS_SINCE_3_6


def is_file_key(version: Version, key: str) -> bool:
    """Return whether stock reads one of its keys at `version`. It ignores the others.

    Args:
        version: 3.5 or later. For earlier ones, the answer is also true for keys added by 3.5.
        key: such as `max-wals` or `peer-transport-security.auto-tls`.
    """
    if key in _NO_FILE_KEYS or any(
        since <= version and key in flags for since, flags in REMOVED_FLAGS.items()
    ):
        return False
    if key == "experimental-snapshot-catch-up-entries":  # unlike its flag
        return version < Version(3, 7)
    return version >= Version(3, 6) or _FILE_KEYS_SINCE_3_6.isdisjoint(key.split("."))


def takes_value(version: Version, flag: str, value: str) -> bool:
    """Return whether `version` still accepts a formerly valid value."""
    return all(
        value in flags[flag]
        for since, flags in FLAG_VALUES.items()
        if since <= version and flag in flags
    )
