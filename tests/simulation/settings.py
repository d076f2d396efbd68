"""What a seed draws before its run: the cluster's size and speed, options and constants."""

from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from tests.simulation import limits

_JWT = f"jwt,sign-method=HS256,priv-key={Path(__file__).with_name('situations.py')}"
"""Any file serves as the secret."""
OPTIONS = {
    "snapshot_count": (1, 5, 20, 100, 1_000),
    "snapshot_catchup_entries": (1, 5, 50),
    "max_wals": (1, 5),
    "max_snapshots": (1, 5),
    "backend_batch_interval_s": (0.02, 0.1, 0.1, 0.2, 0.5, 0.5),
    "heartbeat_interval_ms": (100, 200, 200),
    "backend_batch_limit": (2, 20, 10_000),
    "compaction_batch_limit": (1, 10, 1_000),
    "compaction_sleep_interval_s": (0.01, 0.1),
    "watch_progress_notify_interval_s": (0.5, 600),
    "pre_vote": (True, True, False),
    "initial_election_tick_advance": (True, False),
    "strict_reconfig_check": (True, False),
    "lease_checkpoint": (True, False),
    "initial_corrupt_check": (True, False),
    "corrupt_check_time_s": (0, 0, 3),
    "compact_hash_check": (True, False),
    "compact_hash_check_time_s": (2,),
    "quota_backend_bytes": (0, 0, 0, 0, 0, 120_000, 200_000),
    "kvorum_nospace_auto_recovery": (True, False),
    "auto_compaction_retention": ("0", "0", "0", "2s", "10"),
    "kvorum_defrag_schedule": ("", "* * * * *"),
    "downgrade_check_time_s": (0, 1, 1, 5),
    "max_txn_ops": (6, 128, 128),
    "auth_token": ("simple", "simple", f"{_JWT},ttl=5s", f"{_JWT},ttl=1h"),
    "auth_token_ttl": (2, 2, 300),
    "max_request_bytes": (1_500, 1_500_000, 1_500_000),
    "emulated_version": ("3.5", "3.6", "3.6", "3.7"),
}
OWN_OPTIONS = (
    *("snapshot_count", "snapshot_catchup_entries", "max_wals", "max_snapshots"),
    *("backend_batch_limit", "initial_election_tick_advance", "initial_corrupt_check"),
)
"""Those in which the members of a cluster may differ."""


@dataclass(frozen=True, kw_only=True)
class Settings:
    voters: int = 3
    options: dict[str, Any] = field(default_factory=dict)
    mixes_options: bool = False
    """Each start of a member draws its `OWN_OPTIONS`."""
    constants: dict[str, Any] = field(default_factory=dict)
    segment_bytes: int = 64_000
    cuts_early: bool = False
    """WAL segments also end at rare records; see `early_cuts`."""
    fragment_bytes: int = 2_000_000
    """The size of a watch's fragments, which no option can make small."""
    network_latency_s: float = 0.0005
    window_bytes: int = 4 * 1024 * 1024
    """How far a TCP sender may be ahead of the reader."""
    splitting: float = 0.0
    """The chance that a write to a socket arrives in two parts, and so on for the second."""
    disk_latency_s: float = 0.002
    jitter_s: float = 0.00005
    """The mean time that a woken thread waits for a CPU."""
    step_s: float = 0.0
    """The CPU time of a call or an iteration in the product's code. CPython takes about 0.5 µs."""
    drift: float = 0.0
    """The most that a member's clock is fast or slow, as a fraction."""
    first_revision: int = 1
    """That of an empty store. From 16,384 on, revisions are encoded another way."""

    @property
    def sector_bytes(self) -> int:
        """With small sectors, nearly every write of the WAL can be torn."""
        return self.constants.get("wal.torn_write.SECTOR_BYTES", 512)


def draw_settings(rng: Random) -> Settings:
    options = {name: rng.choice(values) for name, values in OPTIONS.items()}
    options["lease_checkpoint_persist"] = options["lease_checkpoint"] and rng.random() < 0.5
    if options["auto_compaction_retention"] == "10":
        options["auto_compaction_mode"] = "revision"
    if options["compaction_batch_limit"] == 1:  # or a compaction takes minutes
        options["compaction_sleep_interval_s"] = 0.01
    constants = limits.draw(rng)
    if options["lease_checkpoint"]:  # which does nothing at an interval longer than the run
        constants.setdefault("server.options.LEASE_CHECKPOINT_INTERVAL_S", 1.0)
    return Settings(
        voters=rng.choice((1, 3, 3, 3, 3, 3, 5, 5)),
        options=options,
        mixes_options=rng.random() < 0.3,
        constants=constants,
        fragment_bytes=rng.choice((100, 2_000)),
        segment_bytes=rng.choice((2_000, 16_000, 64_000)),
        network_latency_s=rng.choice((0.0001, 0.001, 0.02)),
        disk_latency_s=rng.choice((0.0001, 0.002, 0.02)),
        jitter_s=rng.choice((0.00001, 0.0002, 0.002)),
        step_s=rng.choice((0, 5e-7, 5e-6)),
        drift=rng.choice((0, 0.01, 0.05)),
        window_bytes=rng.choice((4_096, 65_536, Settings.window_bytes)),
        splitting=rng.choice((0, 0.02, 0.2)),
        cuts_early=rng.random() < 0.6,
        first_revision=rng.choice((1, 1, 1, rng.choice((1, 1, 2)) * 16_384 - rng.randint(1, 60))),
    )


def draw_own_options(settings: Settings, rng: Random) -> dict[str, Any]:
    return {name: rng.choice(OPTIONS[name]) for name in OWN_OPTIONS if settings.mixes_options}
