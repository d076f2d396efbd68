"""Plans the data directories of `kvorum restore` from its flags and the backup's manifest."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from kvorum.cli.shared.cobra import Context
from kvorum.clock import unix_ms
from kvorum.cluster.urls import parse_initial_cluster
from kvorum.datadir.baseline import Baseline
from kvorum.datadir.inputs import open_input
from kvorum.datadir.migrate import parse_target_version
from kvorum.datadir.restore import RestoreOptions
from kvorum.errors import ConfigError
from kvorum.mvcc.revision import main_of
from kvorum.ops.backup.catalog import Backup
from kvorum.ops.errors import ProgressCallback
from kvorum.ops.implementation import STOCK
from kvorum.ops.recovery.restore import derived_token, fresh_token
from kvorum.proto.versions import (
    DEFAULT_SERVER_VERSION,
    NEWEST_STOCK,
    OLDEST_STOCK,
    Version,
    parse_version,
)
from kvorum.storage.buckets import KEY

BUMP_REVISION = 1_000_000_000
"""The value that the Kubernetes documentation suggests. It is too small for a second restore."""


def stock_version(
    call: Context, backup: Backup | None, report_progress: ProgressCallback
) -> Version | None:
    """Return the stock etcd version to write the directories for, or None for Kvorum."""
    if text := call.get_str("for-stock"):
        version = parse_target_version(text, lowest=OLDEST_STOCK)
        if version > NEWEST_STOCK:
            raise ConfigError(f"--for-stock supports versions up to {NEWEST_STOCK.short}")
        return version
    if backup is None or not backup.implementation:
        if call.get_bool("kubernetes"):
            report_progress(
                "the directories will be in Kvorum's format; if the members run stock etcd, add "
                "--for-stock"
            )
        return None
    source = parse_version(backup.server_version).cluster
    if source > DEFAULT_SERVER_VERSION:
        report_progress(f"a Kvorum member needs --emulated-version={source.short} for this backup")
    if backup.implementation != STOCK:
        return None
    version = min(max(source, OLDEST_STOCK), NEWEST_STOCK)
    if call.get_bool("kubernetes"):  # Kvorum can start from such a directory too
        report_progress(f"the backup is from stock etcd, so --for-stock={version.short} applies")
        return version
    report_progress(
        f"the backup is from stock etcd, which needs --for-stock={version.short}; restoring for "
        "Kvorum"
    )
    return None


def members(
    call: Context, backup: Backup | None, report_progress: ProgressCallback
) -> list[RestoreOptions]:
    """Return the restore options of each member, without the snapshot, final bump and token."""
    data_dir, wal_dir = call.get_str("data-dir"), call.get_str("wal-dir")
    given, kubernetes = call.flag_set.changed, call.get_bool("kubernetes")
    options = RestoreOptions(
        snapshot=Path(),
        data_dir=Path(data_dir),
        wal_dir=Path(wal_dir) if wal_dir else None,
        name=call.get_str("name"),
        initial_cluster=call.get_str("initial-cluster"),
        initial_cluster_token=call.get_str("initial-cluster-token"),
        initial_advertise_peer_urls=call.get_str("initial-advertise-peer-urls"),
        bump_revision=call.get_int("bump-revision") or (BUMP_REVISION if kubernetes else 0),
        mark_compacted=call.get_bool("mark-compacted") or kubernetes,
    )
    all_members = call.get_bool("all-members")
    recorded = backup.initial_cluster if backup else ""
    if recorded and "initial-cluster" not in given and (kubernetes or all_members):
        report_progress(f"the members are those of the backup: --initial-cluster={recorded}")
        options, peers = replace(options, initial_cluster=recorded), parse_initial_cluster(recorded)
        all_members |= len(peers) > 1 and "name" not in given
        name = options.name if "name" in given else next(iter(peers))
        if name in peers and "initial-advertise-peer-urls" not in given:
            options = replace(options, name=name, initial_advertise_peer_urls=",".join(peers[name]))
    peers = parse_initial_cluster(options.initial_cluster)
    if backup and backup.member_count not in {0, len(peers)}:
        report_progress(
            f"warning: the backup has {backup.member_count} members, and this creates a cluster "
            f"of {len(peers)}. Copies of one directory do not form a cluster: see --all-members"
        )
    elif kubernetes and not recorded and "initial-cluster" not in given:
        report_progress(
            "warning: this creates a single-member cluster; for more members, see --all-members"
        )
    if not all_members:
        if kubernetes and len(peers) > 1 and "bump-revision" not in given:
            report_progress(
                "warning: all members need the same bump, so it is fixed. If this cluster was "
                f"restored before, pass each of them --bump-revision={_clock_revision()}"
            )
        return [options]
    if wal_dir:
        raise ConfigError(
            "--wal-dir applies to one member; with --all-members each WAL is in its data directory"
        )
    return [
        replace(
            options,
            data_dir=options.data_dir / name,
            name=name,
            initial_advertise_peer_urls=",".join(urls),
        )
        for name, urls in peers.items()
    ]


def lacks_shared_token(call: Context, planned: list[RestoreOptions]) -> bool:
    """Return whether other members are restored by other runs, with no token to share."""
    return "initial-cluster-token" not in call.flag_set.changed and not _is_whole(planned)


def token(
    call: Context, planned: list[RestoreOptions], source_cluster_id: str, baseline: Baseline
) -> str:
    """Return the `initial_cluster_token` for all members that start with `baseline`."""
    if "initial-cluster-token" in call.flag_set.changed:
        return planned[0].initial_cluster_token
    return fresh_token() if _is_whole(planned) else derived_token(source_cluster_id, baseline)


def _is_whole(planned: list[RestoreOptions]) -> bool:
    return len(planned) == len(parse_initial_cluster(planned[0].initial_cluster))


def bump(call: Context, planned: list[RestoreOptions], snapshot: Path, revision: int) -> int:
    """Return the `bump_revision` for all members of a restore of `revision`."""
    amount = planned[0].bump_revision
    if not amount:
        return 0
    is_default = "bump-revision" not in call.flag_set.changed
    if _is_whole(planned) and is_default and _clock_revision() > revision:
        amount = _clock_revision() - revision
    # The bump counts from the last row, and a compaction may have removed the newest rows.
    amount += revision - bumped(snapshot, 0)
    if bumped(snapshot, amount) >= 2**63:
        raise ConfigError(f"--bump-revision is too large: revisions end at {2**63 - 1}")
    return amount


def bumped(snapshot: Path, amount: int) -> int:
    """Return the revision that a restore with this `bump_revision` starts at."""
    with open_input(snapshot) as database:
        last = database.last(KEY.name)
    return amount + (main_of(last[0]) if last else 0)


def _clock_revision() -> int:
    """Return the time in microseconds, which exceeds any revision of an earlier restore."""
    return unix_ms() * 1000
