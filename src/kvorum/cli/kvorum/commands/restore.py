"""`kvorum restore`: point-in-time restore of data directories, to a revision or a time."""

from __future__ import annotations

import filecmp
import os
import shutil
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from kvorum.cli.etcdutl.commands.snapshot import restore as restore_command
from kvorum.cli.kvorum import checklist, restore_plan
from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.runner import FORMS, dry_run_flag, report_progress, show_result
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.pflag import BOOL, PATH, STRING, STRINGS, UINT64
from kvorum.datadir.baseline import Baseline
from kvorum.datadir.inputs import open_input
from kvorum.datadir.restore import RestoreOptions, check_options
from kvorum.datadir.staging import Staging
from kvorum.durable import fsync_directory
from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog import Backup, parse_time, read_catalog
from kvorum.ops.backup.codec import Unpacker
from kvorum.ops.backup.errors import PART
from kvorum.ops.backup.lineage import group_lineages
from kvorum.ops.backup.restore import (
    RestoreTarget,
    build_snapshot,
    choose_backups,
    snapshot_at_revision,
)
from kvorum.ops.backup.store import READ_BYTES, open_private, open_store
from kvorum.ops.backup.workdir import WorkDir
from kvorum.ops.errors import OperationError, ProgressCallback
from kvorum.ops.legacy import with_legacy_fields
from kvorum.ops.recovery.restore import create_data_dir, fresh_token
from kvorum.ops.recovery.snapshot import snapshot_of
from kvorum.ops.recovery.survivor import most_recent, read_survivors
from kvorum.proto.versions import Version

OwnerT = TypeVar("OwnerT", bound=Callable[..., None])

TOKEN: Final = "initial-cluster-token"
SHARED_FLAGS: Final = frozenset(
    {
        "bump-revision",
        "initial-advertise-peer-urls",
        "initial-cluster",
        TOKEN,
        "mark-compacted",
        "name",
        "wal-dir",
    }
)
"""Flags shared with `etcdutl snapshot restore`."""

_TEXT = """\
Without --to-revision or --to-time it restores the latest stored state. It restores exactly the \
requested point, or fails and names the nearest ones. The result is the data directory of a member \
of a new cluster; --all-members creates DIR/NAME for each member of --initial-cluster. Each is \
read back and verified. Without --initial-cluster-token the cluster gets new IDs. If each machine \
restores its own directory, pass all of them one new token.

--bump-revision and --mark-compacted force clients to resynchronize, which Kubernetes needs. \
--kubernetes sets both, and prompts for the steps before and after the restore.

  kvorum restore --store=/var/backups/etcd --data-dir=default.etcd --to-time=2026-12-17T09:30:00Z
"""


def _shared_flags(owner: OwnerT) -> OwnerT:
    vars(owner).setdefault("flags", []).extend(
        flag for flag in restore_command.flags if flag.name in SHARED_FLAGS - {TOKEN}
    )
    return owner


@command("restore", "", "Restore a cluster to a point in time or a revision", _TEXT, args_count=0)
@flag("store", STRING, "", "the backup store: a directory or a URL")
@flag(
    "from-data-dir",
    STRINGS,
    [],
    "restore from a surviving data directory instead; of several, the most recent is used",
)
@flag("from-wal-dir", STRINGS, [], "the --wal-dir of each --from-data-dir, in the same order")
@flag("backup", STRING, "", "use this full backup and its segments, as named by --list")
@flag("lineage", STRING, "", "use this lineage  [default: the most recent]")
@flag("to-revision", UINT64, 0, "the last revision to restore")
@flag("to-time", STRING, "", "the time to restore to, e.g. 2026-12-17T09:30:00Z (UTC by default)")
@flag("age-identity", STRINGS, [], "file with the age private key of encrypted backups")
@flag("data-dir", PATH, "", "the data directory to create")
@flag(
    "all-members",
    BOOL,
    False,
    "create a data directory for every member, under --data-dir",
    aliases=("every-member",),
)
@flag("for-stock", STRING, "", "write the format of this stock etcd version, e.g. 3.5")
@flag("save-snapshot", PATH, "", "write a snapshot file for any etcdutl instead")
@flag("work-dir", PATH, "", "scratch space for three unencrypted databases  [default: $TMPDIR]")
@flag("output", STRING, FORMS[0], "output: text, json", choices=FORMS)
@flag("kubernetes", BOOL, False, "follow the Kubernetes restore checklist, and bump the revision")
@flag(TOKEN, STRING, "", "the token that determines the IDs  [default: a new one]")
@dry_run_flag
@_shared_flags
def restore(call: Context) -> None:
    with offline():
        _restore(call)


def _restore(call: Context) -> None:
    target, saved = _parse_target(call), call.get_str("save-snapshot")
    dry_run, kubernetes = call.get_bool("dry-run"), call.get_bool("kubernetes")
    _check_target(call)
    # Report flag errors before reading the store.
    if not saved:
        restore_plan.stock_version(call, None, _silence)
        if not (kubernetes or call.get_bool("all-members")):
            _check_member(restore_plan.members(call, None, _silence)[0])
    source, backup = _source(call, target, report_progress)
    version = None if saved else restore_plan.stock_version(call, backup, report_progress)
    members = [] if saved else restore_plan.members(call, backup, report_progress)
    for member in members:  # before a large backup is downloaded
        _check_member(member)
    lines = list(checklist.LINES) if kubernetes else []
    if members and restore_plan.lacks_shared_token(call, members):
        advice = f"Restore every member with --{TOKEN}={fresh_token()}"
        lines.insert(0, advice)
        if not dry_run:
            report_progress(
                "warning: all members need the same token, so it is derived from the data, and a "
                f"second restore of that data repeats the IDs. To avoid this: {advice}"
            )
    work_dir = call.get_str("work-dir")
    created = [saved] if saved else [str(member.data_dir) for member in members]
    steps = checklist.prompt_steps() if kubernetes and not dry_run else nullcontext()
    with WorkDir(Path(work_dir) if work_dir else None) as scratch, steps:
        if kubernetes:  # more segments were stored while the operator stopped the cluster
            same = replace(target, lineage=backup.lineage) if backup else target
            source, _ = _source(call, same, _silence)
        snapshot = source(scratch.directory)
        revision = snapshot.baseline.revision
        document: dict[str, object] = {"from": snapshot.origin, "revision": revision}
        if snapshot.without_quorum:
            document["without_quorum"] = True
        if dry_run:
            text = "\n".join([f"would create {', '.join(created)}, revision {revision}", *lines])
            document |= {"would_create": created, "steps": lines}
            show_result(call, with_legacy_fields(document, would_create="would_make"), text)
            return
        if saved:
            _save(snapshot.path, Path(saved))
        else:
            document |= _create_members(call, members, version, snapshot)
    show_result(
        call,
        with_legacy_fields(document | {"created": created}, created="made"),
        f"restored revision {revision} to {', '.join(created)}",
    )
    if not kubernetes:  # its checklist has these steps
        start = f"restore every member with --{TOKEN}={fresh_token()}, start" if saved else "start"
        report_progress(f"Next: {start} all members, and run `kvorum doctor` with all endpoints.")


def _create_members(
    call: Context, members: list[RestoreOptions], stock: Version | None, snapshot: Snapshot
) -> dict[str, str]:
    """Create and verify the data directories; return the new cluster's fields of the result."""
    baseline, revision = snapshot.baseline, snapshot.baseline.revision
    if bump := restore_plan.bump(call, members, snapshot.path, revision):
        baseline = baseline.bumped_to(restore_plan.bumped(snapshot.path, bump))
        report_progress(f"the members will start at revision {baseline.revision}")
    token = restore_plan.token(call, members, snapshot.cluster_id, baseline)
    members = [
        replace(member, snapshot=snapshot.path, bump_revision=bump, initial_cluster_token=token)
        for member in members
    ]
    cluster_id = f"{check_options(members[0]).cluster_id:x}"
    report_progress(f"the cluster ID is {cluster_id}, from --{TOKEN}={token}")
    if cluster_id == snapshot.cluster_id:
        report_progress(
            "warning: that is the source's ID, so a member with the old data would be accepted. "
            "Delete all old data directories, or restore with another token"
        )
    for member in members:
        report_progress(f"creating {member.data_dir}, revision {revision}")
        create_data_dir(member, stock, baseline)
    return {"cluster_id": cluster_id, "initial_cluster_token": token}


def _check_target(call: Context) -> None:
    saved = call.get_str("save-snapshot")
    if not saved:
        if not call.get_str("data-dir"):
            raise ConfigError(
                "a destination is required: --data-dir, or --save-snapshot for a file"
            )
        return
    of_directories = {*SHARED_FLAGS, "data-dir", "all-members", "for-stock", "kubernetes"}
    for name in sorted(of_directories.intersection(call.flag_set.changed)):
        raise ConfigError(
            f"--{name} applies to data directories; pass --data-dir, not --save-snapshot"
        )
    _check_new(Path(saved))


def _check_member(member: RestoreOptions) -> None:
    check_options(member)
    Staging(member.data_dir, member.wal_dir).check()


def _check_new(path: Path) -> None:
    if path.exists():
        raise ConfigError(f"{path} exists; choose another --save-snapshot, or move it away")


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot file of the state to restore."""

    path: Path
    baseline: Baseline
    origin: str
    cluster_id: str
    """The source cluster's, in hex."""
    without_quorum: bool = False

    @classmethod
    def read(cls, path: Path, revision: int | None, origin: str, cluster_id: str) -> Snapshot:
        """Record the file's baseline, which must be at `revision` if that is given."""
        with open_input(path) as database:
            baseline = Baseline.read(database)
        if revision not in {None, baseline.revision}:
            raise OperationError(f"{origin} gives revision {baseline.revision} for {revision}")
        return cls(path, baseline, origin, cluster_id)


Source = Callable[[Path], Snapshot]
"""Writes a snapshot file into a directory."""


def _source(
    call: Context, target: RestoreTarget, report: ProgressCallback
) -> tuple[Source, Backup | None]:
    """Validate the source flags; return the source and the backup that is tried first."""
    url, data_dirs = (
        call.get_str("store"),
        [Path(path) for path in call.get_strings("from-data-dir")],
    )
    wal_dirs = [Path(path) for path in call.get_strings("from-wal-dir")]
    if bool(url) == bool(data_dirs):
        raise ConfigError("exactly one source is required: --store or --from-data-dir")
    if len(wal_dirs) not in {0, len(data_dirs)}:
        raise ConfigError("pass --from-wal-dir once for each --from-data-dir")
    if data_dirs:
        if target.time_ms is not None:
            raise ConfigError("a data directory has no timestamps; use --to-revision, or a --store")
        if target.backup or target.lineage or call.get_strings("age-identity"):
            raise ConfigError("--backup, --lineage and --age-identity are for a --store")
        for path in data_dirs:  # its member may still be running: --kubernetes stops it later
            if not (path / "member").exists():
                raise ConfigError(f"--from-data-dir: {path / 'member'}: no such file or directory")

        return partial(_from_data_dirs, data_dirs, wal_dirs, target.revision), None
    unpacker = Unpacker(map(Path, call.get_strings("age-identity")))
    store = open_store(url)
    catalog = read_catalog(store)
    backups = choose_backups(catalog, target)
    for unusable in catalog.unusable:
        report(f"skipped: {unusable.directory}: {unusable.reason}")
    if (count := len(group_lineages(catalog.backups))) > 1 and not (
        target.backup or target.lineage
    ):
        report(
            f"the store has {count} lineages, and this is {backups[0].lineage} of cluster"
            f" {backups[0].cluster_id}; `kvorum backup --list --store=STORE` shows the others"
        )

    def stored(directory: Path) -> Snapshot:
        snapshot, revision, used = build_snapshot(
            store, backups, target, unpacker, directory, report_progress
        )
        read = Snapshot.read(snapshot, revision, used.directory, used.cluster_id)
        return replace(read, without_quorum=used.without_quorum)

    return stored, backups[0]


def _from_data_dirs(
    data_dirs: list[Path], wal_dirs: list[Path], revision: int | None, directory: Path
) -> Snapshot:
    survivors = read_survivors(data_dirs, wal_dirs)
    chosen = most_recent(survivors)
    for survivor in survivors:
        report_progress(
            f"{survivor.data_dir} ends at Raft index {survivor.last_index}, term "
            f"{survivor.last_term}{': using it' if survivor is chosen else ''}"
        )
    path = snapshot_of(chosen, directory, [one for one in survivors if one != chosen])
    if revision is not None:
        path = snapshot_at_revision(path, None, revision, report_progress)
    return Snapshot.read(path, revision, "data directory", f"{chosen.cluster_id:x}")


def _parse_target(call: Context) -> RestoreTarget:
    revision, text = call.get_int("to-revision"), call.get_str("to-time")
    target = RestoreTarget(backup=call.get_str("backup"), lineage=call.get_str("lineage"))
    if "to-revision" in call.flag_set.changed and not revision:
        raise ConfigError("--to-revision must be at least 1; omit it for the latest state")
    if revision and text:
        raise ConfigError("--to-revision and --to-time are mutually exclusive")
    if "to-time" not in call.flag_set.changed:
        return replace(target, revision=revision or None)
    return replace(target, time_ms=parse_time(text))


def _save(snapshot: Path, final: Path) -> None:
    """Copy the snapshot atomically to its destination, which may be on another file system."""
    _check_new(final)
    part = final.with_name(final.name + PART)
    part.unlink(missing_ok=True)  # a leftover may have another mode
    try:
        with snapshot.open("rb") as source, open(part, "xb", opener=open_private) as target:
            shutil.copyfileobj(source, target, READ_BYTES)
            target.flush()
            os.fsync(target.fileno())
        if not filecmp.cmp(snapshot, part, shallow=False):
            raise OperationError(f"{final} was not created: it reads back with other content")
        part.rename(final)
    finally:
        part.unlink(missing_ok=True)
    fsync_directory(final.parent)


def _silence(_: str) -> None:
    return
