"""Which version of etcd removed which server flag or value.

The server decides by it what an emulated version accepts, and `kvorum upgrade check` what the next
version would refuse.

Source: tried with 3.2.21, 3.3.15, 3.4.23, 3.5.1, 3.6.16 and 3.7.5.
"""

from __future__ import annotations

from collections.abc import Mapping

from kvorum.proto.versions import Version

_MOVE_V2 = "move what is left of version 2 data (`etcdutl check v2store`), then leave the flag away"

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

GONE_FLAGS: Mapping[Version, Mapping[str, str]] = {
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
        "proxy-dial-timeout": "leave it away",
        "proxy-failure-wait": "leave it away",
        "proxy-read-timeout": "leave it away",
        "proxy-refresh-interval": "leave it away",
        "proxy-write-timeout": "leave it away",
    },
    Version(3, 7): {
        "discovery": "leave it away",
        "discovery-proxy": "leave it away",
        **{f"experimental-{name}": f"use --{name}" for name in _RENAMED},
        **{
            f"experimental-{name}": f"set {gate} in --feature-gates"
            for name, gate in _GATES.items()
        },
    },
}
"""By the version that does not start with them: flags, and what to do instead."""

FLAG_VALUES: Mapping[Version, Mapping[str, tuple[str, ...]]] = {
    Version(3, 5): {"logger": ("zap",)},
    Version(3, 6): {
        "discovery-fallback": ("exit",),
        "v2-deprecation": ("write-only", "write-only-drop-data", "gone", "write-only-skip-check"),
    },
}
"""By version: the flags that take fewer values than before, and the values that are left."""


def removed_in(flag: str) -> Version:
    """The first version without a flag of `GONE_FLAGS`."""
    return min(version for version, flags in GONE_FLAGS.items() if flag in flags)


def takes_value(version: Version, flag: str, value: str) -> bool:
    """Whether a value that a flag once took is still taken by `version`."""
    return all(
        value in flags[flag]
        for since, flags in FLAG_VALUES.items()
        if since <= version and flag in flags
    )
