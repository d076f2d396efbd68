"""The options that a member's server obeys, and what follows from them.

`kvorum.config.config.Config` inherits these classes; the server is given a whole `Config` and sees
this part of it. What a start finds out (bound ports, founders) is no option and is passed beside.

Source: docs/facts/flags.md, "Flags"; etcd server/embed/config.go.
"""

from __future__ import annotations

from functools import cached_property
from pathlib import Path
from typing import Final

from kvorum.auth.options import AuthOptions
from kvorum.mvcc.retention import PERIODIC, Retention, parse_retention
from kvorum.option import Kind, Options, Section, gate, option, part, refused
from kvorum.proto.versions import (
    DEFAULT_SERVER_VERSION,
    EMULATED_MINORS,
    Version,
    server_version,
)
from kvorum.rules.defrag import Rule
from kvorum.rules.schedule import Schedule

MIB: Final = 1 << 20
QUOTA_BYTES_DEFAULT: Final = 2 << 30
GRPC_OVERHEAD_BYTES: Final = 512 * 1024
"""Source: etcd server/embed (grpcOverheadBytes)."""
LEASE_CHECKPOINT_INTERVAL_S: Final = 300.0
"""Source: etcd server/lease (defaultLeaseCheckpointInterval)."""

CLUSTER_STATES: Final = ("new", "existing")

V2_REFUSE: Final = "write-only"
V2_KEEP_ASIDE: Final = "write-only-skip-check"
V2_PHASES: Final = ("not-yet", V2_REFUSE, "write-only-drop-data", "gone", V2_KEEP_ASIDE)
"""Phases of the retirement of version 2: those of 3.5 and of 3.6. All but the last mean the second,
as in 3.6, which says so at the start."""


@part
class ClusterOptions(Options):
    """How members are changed, compared with each other, and taken to another version."""

    strict_reconfig_check: bool = option(
        True,
        "Refuse changes of the members that could cost the cluster its quorum.",
        Section.CLUSTERING,
    )
    max_learners: int = option(
        1,
        "Learners that the cluster may have at the same time.",
        Section.CLUSTERING,
        kind=Kind.INT,
        least=0,
    )
    initial_corrupt_check: bool = gate(
        "InitialCorruptCheck",
        "Compare all keys with the other members' before clients are served.",
        flag="experimental-initial-corrupt-check",
    )
    corrupt_check_time_s: float = option(
        0.0,
        "Time between two comparisons of all keys with the other members'; 0: never.",
        Section.FEATURES,
        least=0,
        experimental=True,
    )
    compact_hash_check: bool = gate(
        "CompactHashCheck",
        "Compare the hashes that members have made of their compactions.",
        flag="experimental-compact-hash-check-enabled",
    )
    compact_hash_check_time_s: float = option(
        60.0,
        "Time between two comparisons of compactions with the other members', with the feature "
        "gate CompactHashCheck.",
        Section.FEATURES,
        experimental=True,
    )
    downgrade_check_time_s: float = option(
        5.0,
        "Time between two looks whether all members have reached the lower version.",
        Section.FEATURES,
        least=0,
        experimental=True,
    )


@part
class MemberOptions(Options):
    """Which member this is, which cluster it founds or joins, and its part in the consensus."""

    initial_advertise_peer_urls: tuple[str, ...] = option(
        (),
        "URLs by which other members reach this one.",
        Section.CLUSTERING,
        kind=Kind.URLS,
        without_flag="http://localhost:2380",
    )
    """Empty: `listen_peer_urls`. The ids of a new cluster are made from these."""
    initial_cluster: str = option(
        "",
        "Founding members as 'name=url,name=url'.",
        Section.CLUSTERING,
        without_flag="default=http://localhost:2380",
    )
    """Empty: this member alone."""
    initial_cluster_state: str = option(
        "new",
        "'new' to found a cluster, 'existing' to join one.",
        Section.CLUSTERING,
        choices=CLUSTER_STATES,
    )
    initial_cluster_token: str = option(
        "etcd-cluster",
        "Goes into all ids, so that clusters founded alike stay apart.",
        Section.CLUSTERING,
    )
    advertise_client_urls: tuple[str, ...] = option(
        (),
        "URLs by which clients reach this member.",
        Section.CLUSTERING,
        kind=Kind.URLS,
        without_flag="http://localhost:2379",
    )
    """Empty: `listen_client_urls`, with the ports that were bound."""
    force_new_cluster: bool = option(
        False,
        "Make a member that has data a cluster of one, when all others are lost for good.",
        Section.UNSAFE,
    )

    name: str = option("default", "Name of this member, for people.", Section.MEMBER)
    data_dir: str | Path = option(
        "", "Folder of all data; '<name>.etcd' when empty.", Section.MEMBER
    )
    wal_dir: str | Path = option(
        "", "Folder of the log alone, say on a faster disk.", Section.MEMBER
    )
    """Empty: `member/wal` in the data directory."""
    snapshot_count: int = option(
        10_000,
        "Applied entries after which a snapshot is written and the log is cut.",
        Section.MEMBER,
        kind=Kind.UINT64,
        zero=10_000,
        least=0,
        older_defaults=(("3.6", "100000"),),
    )
    snapshot_catchup_entries: int = option(
        5_000,
        "Entries kept behind a snapshot, for followers that lag.",
        Section.MEMBER,
        kind=Kind.UINT64,
        zero=5_000,
        least=0,
        experimental=True,
    )
    heartbeat_interval_ms: int = option(
        100, "Milliseconds between two heartbeats of a leader.", Section.MEMBER
    )
    election_timeout_ms: int = option(
        1_000,
        "Milliseconds without a leader until a follower stands for election.",
        Section.MEMBER,
    )
    initial_election_tick_advance: bool = option(
        True, "Shorten the wait for the first election after the start.", Section.MEMBER
    )
    pre_vote: bool = option(
        True,
        "Ask whether an election can be won before starting one.",
        Section.CLUSTERING,
        older_defaults=(("3.5", "false"),),
    )

    @property
    def joins(self) -> bool:
        """The cluster exists already: its log comes from its leader."""
        return self.initial_cluster_state == "existing"

    @property
    def data_path(self) -> Path:
        return Path(self.data_dir or f"{self.name}.etcd")

    @property
    def member_path(self) -> Path:
        return self.data_path / "member"

    @property
    def wal_path(self) -> Path:
        return Path(self.wal_dir) if self.wal_dir else self.member_path / "wal"

    @property
    def snap_path(self) -> Path:
        return self.member_path / "snap"

    @property
    def heartbeat_interval_s(self) -> float:
        return self.heartbeat_interval_ms / 1000

    @property
    def election_ticks(self) -> int:
        """Heartbeat intervals in an election timeout."""
        return self.election_timeout_ms // self.heartbeat_interval_ms

    @property
    def election_timeout_s(self) -> float:
        """As the server counts it: in whole heartbeat intervals."""
        return self.election_ticks * self.heartbeat_interval_s

    @property
    def request_timeout_s(self) -> float:
        """How long a request may wait for the log: 5 s for the disk, two elections."""
        return 5.0 + 2 * self.election_timeout_s

    @property
    def lease_ttl_s_min(self) -> int:
        """A lease must outlive an election: 1.5 election timeouts, rounded up."""
        return -(-3 * round(self.election_timeout_s * 1000) // 2000)


@part
class StorageOptions(Options):
    """The files, the keys in them, and what a request may ask of both."""

    max_snapshots: int = option(5, "Snapshot files to keep; 0: all.", Section.MEMBER, least=0)
    max_wals: int = option(5, "Log segments to keep; 0: all.", Section.MEMBER, least=0)
    quota_backend_bytes: int = option(
        0,
        "Size of the database at which writes are refused; 0: 2 GiB, negative: none.",
        Section.MEMBER,
        kind=Kind.INT64,
    )
    """See `quota_bytes`."""
    backend_batch_interval_s: float = option(
        0.0,
        "Longest time between two commits of the database; 0: 100ms.",
        Section.MEMBER,
        zero=0.1,
        least=0,
    )
    backend_batch_limit: int = option(
        0,
        "Most changes in one commit of the database; 0: 10000.",
        Section.MEMBER,
        kind=Kind.INT,
        zero=10_000,
        least=0,
    )
    backend_bbolt_freelist_type = refused(
        "map",
        Section.MEMBER,
        "Only 'map': the database is LMDB, whose list of free pages has one form.",
        inert=("",),
        refusal="--backend-bbolt-freelist-type={} has no effect here: the database is LMDB, not "
        "bbolt; leave the flag out",
    )
    max_txn_ops: int = option(128, "Most operations in a transaction.", Section.MEMBER, least=0)
    max_request_bytes: int = option(1_572_864, "Largest request in bytes.", Section.MEMBER, least=0)
    auto_compaction_mode: str = option(
        PERIODIC,
        "What the retention counts: 'periodic' (time) or 'revision'.",
        Section.CLUSTERING,
    )
    auto_compaction_retention: str = option(
        "0",
        "History to keep: '24' or '24h', '10m', or, by revisions, '1000'; '0' keeps all.",
        Section.CLUSTERING,
    )
    """See `retention`."""
    v2_deprecation: str = option(
        V2_REFUSE,
        "Version 2 data in a data directory of stock etcd: 'write-only-skip-check' keeps it in a "
        "file and starts; with any other value the start is refused.",
        Section.CLUSTERING,
        choices=V2_PHASES,
    )
    warning_apply_duration_s: float = option(
        0.1,
        "Applies and reads that take longer are told in the log.",
        Section.LOGGING,
        least=0,
        experimental=True,
    )
    bootstrap_defrag_threshold_mb: int = option(
        0,
        "Defragment at the start if so much of the database is free; 0: never.",
        Section.FEATURES,
        flag="bootstrap-defrag-threshold-megabytes",
        experimental=True,
    )
    stop_grpc_service_on_defrag: bool = gate(
        "StopGRPCServiceOnDefrag",
        "Tell clients of gRPC's health service to go elsewhere while the database is written anew.",
        flag="experimental-stop-grpc-service-on-defrag",
    )
    compaction_batch_limit: int = option(
        1_000,
        "Most revisions that a compaction deletes at once.",
        Section.FEATURES,
        kind=Kind.INT,
        zero=1_000,
        least=0,
        experimental=True,
    )
    compaction_sleep_interval_s: float = option(
        0.01,
        "Pause of a compaction between two batches.",
        Section.FEATURES,
        zero=0.01,
        least=0,
        experimental=True,
    )
    watch_progress_notify_interval_s: float = option(
        600.0,
        "Time after which a quiet watcher that asked for it is told the revision.",
        Section.FEATURES,
        zero=600.0,
        raised_to=0.1,
        experimental=True,
    )
    lease_checkpoint: bool = gate(
        "LeaseCheckpoint",
        "Write the remaining time of long leases to the log, so that a new leader knows it.",
        flag="experimental-enable-lease-checkpoint",
    )
    lease_checkpoint_persist: bool = gate(
        "LeaseCheckpointPersist",
        "Store it as well, so that a restarted member knows it. Needs LeaseCheckpoint.",
        flag="experimental-enable-lease-checkpoint-persist",
    )
    unsafe_no_fsync: bool = option(
        False,
        "Do not wait for the disk: a crash of the machine loses acknowledged writes.",
        Section.UNSAFE,
    )
    emulated_version: str = option(
        DEFAULT_SERVER_VERSION.short,
        f"Version of etcd to present and behave as: {', '.join(EMULATED_MINORS)}.",
        Section.KVORUM,
        choices=EMULATED_MINORS,
    )
    kvorum_defrag_schedule: str = option(
        "",
        "When the members defragment themselves, one after the other: a cron expression in UTC, "
        "such as '30 3 * * *'. Empty: every hour, if there is a rule.",
        Section.KVORUM,
    )
    kvorum_defrag_rule: str = option(
        "",
        "Which members do that: a rule such as 'dbQuotaUsage > 0.7'. Empty: all, if there is a "
        "schedule.",
        Section.KVORUM,
    )
    kvorum_nospace_cure: bool = option(
        False,
        "When the database is full: compact what 'auto-compaction-retention' lets go of, "
        "defragment, and take the alarm back if that made room.",
        Section.KVORUM,
    )

    @cached_property
    def defrag_schedule(self) -> Schedule | None:
        """When members defragment themselves; None: never."""
        text = self.kvorum_defrag_schedule or ("@hourly" if self.kvorum_defrag_rule else "")
        return Schedule(text) if text else None

    @cached_property
    def defrag_rule(self) -> Rule:
        return Rule(self.kvorum_defrag_rule)

    @property
    def quota_bytes(self) -> int:
        """The storage quota; 0: none."""
        return max(0, self.quota_backend_bytes or QUOTA_BYTES_DEFAULT)

    @cached_property
    def retention(self) -> Retention | None:
        """How much history compaction keeps; None: it does not happen by itself."""
        return parse_retention(self.auto_compaction_mode, self.auto_compaction_retention)

    @property
    def lease_checkpoint_interval_s(self) -> float | None:
        """How often the rest of a long lease is written to the log; None: never."""
        return LEASE_CHECKPOINT_INTERVAL_S if self.lease_checkpoint else None

    @property
    def message_bytes_max(self) -> int:
        """The longest message to or from a client: a request, and room for keys and framing."""
        return self.max_request_bytes + GRPC_OVERHEAD_BYTES

    @cached_property
    def version(self) -> Version:
        """What this member presents itself as."""
        return server_version(self.emulated_version)


class ServerOptions(ClusterOptions, MemberOptions, StorageOptions, AuthOptions):
    """Everything that decides how a member's server runs; each server is given a `Config`."""
