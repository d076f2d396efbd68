"""The deprecation warnings that etcd 3.6 logs for flags.

Source: etcd server/etcdmain/config.go; texts checked against 3.6, with their small differences.
"""

from typing import Final

from kvorum.proto.versions import Version

DEPRECATED_SINCE: Final = Version(3, 6)


def _text(name: str, instead: str, v: str = "v") -> str:
    """Build a warning. `v` precedes the versions: some of etcd's texts have none."""
    return (
        f"--{name} is deprecated in {v}3.6 and will be decommissioned in {v}3.7. "
        f"Use {instead} instead."
    )


def _renamed(*names: str, quote: str = "'", v: str = "v") -> dict[str, str]:
    return {
        f"experimental-{name}": _text(f"experimental-{name}", f"{quote}--{name}{quote}", v)
        for name in names
    }


def _gate(name: str, gate: str, v: str = "v") -> dict[str, str]:
    return {name: _text(name, f"'--feature-gates={gate}=true'", v)}


_SLEEP, _UNARY = "compaction-sleep-interval", "warning-unary-request-duration"

DEPRECATED: Final[dict[str, str]] = {
    "max-snapshots": "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    "v2-deprecation": "--v2-deprecation is deprecated and scheduled for removal in v3.8. "
    "The default value is enforced, ignoring user input.",
    f"experimental-{_UNARY}": f"--experimental-{_UNARY} is deprecated, and will be decommissioned "
    f"in v3.7. Use --{_UNARY} instead.",
    f"experimental-{_SLEEP}": _text(f"experimental-{_SLEEP}", f"'{_SLEEP}'"),
    **_gate("experimental-compact-hash-check-enabled", "CompactHashCheck", v=""),
    **_gate(
        "experimental-txn-mode-write-with-shared-buffer",
        "TxnModeWriteWithSharedBuffer",
    ),
    **_renamed("compact-hash-check-time", v=""),
    **_renamed(
        "bootstrap-defrag-threshold-megabytes",
        "compaction-batch-limit",
        "corrupt-check-time",
        "downgrade-check-time",
        "memory-mlock",
        "snapshot-catchup-entries",
        "warning-apply-duration",
        "watch-progress-notify-interval",
    ),
    **_renamed(
        "distributed-tracing-address",
        "distributed-tracing-instance-id",
        "distributed-tracing-sampling-rate",
        "distributed-tracing-service-name",
        "enable-distributed-tracing",
        quote="",
        v="",
    ),
}
"""Warnings by flag. As in etcd, other old names are accepted silently."""
