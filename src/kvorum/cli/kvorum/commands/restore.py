"""`kvorum restore`: point-in-time restore of data directories, to a revision or a time."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeVar

from kvorum.cli.etcdutl.commands.snapshot import restore as restore_command
from kvorum.cli.kvorum import checklist, restore_plan
from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.recovery_snapshot import snapshot_of_newest
from kvorum.cli.kvorum.runner import FORMS, dry_run_flag, report_progress, show_result
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.pflag import BOOL, PATH, STRING, STRINGS, UINT64
from kvorum.datadir.migrate import migrate
from kvorum.datadir.restore import RestoreOptions, check_options
from kvorum.datadir.restore import restore as restore_snapshot
from kvorum.datadir.staging import Staging
from kvorum.datadir.status import snapshot_status
from kvorum.durable import fsync_directory
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG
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
from kvorum.ops.errors import ProgressCallback
from kvorum.ops.legacy import with_legacy_fields
from kvorum.proto.versions import Version

OwnerT = TypeVar("OwnerT", bound=Callable[..., None])

SHARED_FLAGS: Final = frozenset(
    {
        "bump-revision",
        "initial-advertise-peer-urls",
        "initial-cluster",
        "initial-cluster-token",
        "mark-compacted",
        "name",
        "wal-dir",
    }
)
"""Flags shared with `etcdutl snapshot restore`."""

_TEXT = """\
Without --to-revision or --to-time it restores the latest stored state. It restores exactly the \
requested point, or fails and names the nearest ones. The result is the data directory of a member \
of a new cluster; --all-members creates DIR/NAME for each member of --initial-cluster.

--bump-revision and --mark-compacted force clients to resynchronize, which Kubernetes needs. \
--kubernetes sets both, and prompts for the steps before and after the restore.

  kvorum restore --store=/var/backups/etcd --data-dir=default.etcd --to-time=2026-12-17T09:30:00Z
"""


def _shared_flags(owner: OwnerT) -> OwnerT:
    vars(owner).setdefault("flags", []).extend(
        flag for flag in restore_command.flags if flag.name in SHARED_FLAGS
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
@flag("lineage", STRING, "", "use this lineage  [default: the one recorded last]")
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
        version = restore_plan.stock_version(call, None, _silence)
        if not (kubernetes or call.get_bool("all-members")):
            _check_member(restore_plan.members(call, None, _silence)[0], version)
    source, backup = _source(call, target, report_progress)
    version = None if saved else restore_plan.stock_version(call, backup, report_progress)
    members = [] if saved else restore_plan.members(call, backup, report_progress)
    for member in members:  # before a large backup is downloaded
        _check_member(member, version)
    work_dir = call.get_str("work-dir")
    created = [saved] if saved else [str(member.data_dir) for member in members]
    steps = checklist.prompt_steps() if kubernetes and not dry_run else nullcontext()
    with WorkDir(Path(work_dir) if work_dir else None) as scratch, steps:
        if kubernetes:  # more segments were stored while the operator stopped the cluster
            same = replace(target, lineage=backup.lineage) if backup else target
            source, _ = _source(call, same, _silence)
        snapshot, revision, origin = source(scratch.directory)
        document = {"from": origin, "revision": revision}
        if dry_run:
            lines = checklist.LINES if kubernetes else ()
            text = "\n".join([f"would create {', '.join(created)}, revision {revision}", *lines])
            document |= {"would_create": created, "steps": lines}
            show_result(call, with_legacy_fields(document, would_create="would_make"), text)
            return
        if saved:
            _save(snapshot, Path(saved))
        bump = restore_plan.bump(call, members, snapshot, revision) if members else 0
        if bump:
            report_progress(
                f"the members will start at revision {restore_plan.bumped(snapshot, bump)}"
            )
        for member in members:
            report_progress(f"creating {member.data_dir}, revision {revision}")
            _create_data_dir(replace(member, snapshot=snapshot, bump_revision=bump), version)
    show_result(
        call,
        with_legacy_fields(document | {"created": created}, created="made"),
        f"restored revision {revision} to {', '.join(created)}",
    )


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
    _check_new(Path(saved), "--save-snapshot")


def _check_member(member: RestoreOptions, stock: Version | None) -> None:
    check_options(member)
    if stock is not None:
        _check_new(member.data_dir, "--data-dir")
    Staging(member.data_dir, member.wal_dir).check()


def _check_new(path: Path, flag_name: str) -> None:
    if path.exists():
        raise ConfigError(f"{path} exists; choose another {flag_name}, or move it away")


Source = Callable[[Path], tuple[Path, int, str]]
"""Writes a snapshot file into a directory; returns the file, its revision and its origin."""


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

        def survivor(directory: Path) -> tuple[Path, int, str]:
            snapshot = snapshot_of_newest(data_dirs, directory, report_progress, wal_dirs)
            if target.revision is not None:
                return (
                    snapshot_at_revision(snapshot, None, target.revision, report_progress),
                    target.revision,
                    "data directory",
                )
            return snapshot, snapshot_status(snapshot).revision, "data directory"

        return survivor, None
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

    def stored(directory: Path) -> tuple[Path, int, str]:
        snapshot, revision, used = build_snapshot(
            store, backups, target, unpacker, directory, report_progress
        )
        return snapshot, revision, used.directory

    return stored, backups[0]


def _create_data_dir(options: RestoreOptions, stock: Version | None) -> None:
    """Create one data directory. One for stock etcd is renamed into place after conversion."""
    if stock is None:
        restore_snapshot(options, NO_LOG)
        return
    final = options.data_dir
    _check_new(final, "--data-dir")
    converting = final.with_name(f"{final.name}.converting")
    shutil.rmtree(converting, ignore_errors=True)
    restore_snapshot(replace(options, data_dir=converting), NO_LOG)
    migrate(
        converting,
        log=NO_LOG,
        target_version=stock,
        force=True,  # no member of the new cluster has run yet
        format="stock",
        wal_dir=options.wal_dir,
    )
    converting.rename(final)
    fsync_directory(final.parent)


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
    _check_new(final, "--save-snapshot")
    part = final.with_name(final.name + PART)
    part.unlink(missing_ok=True)  # a leftover may have another mode
    try:
        with snapshot.open("rb") as source, open(part, "xb", opener=open_private) as target:
            shutil.copyfileobj(source, target, READ_BYTES)
            target.flush()
            os.fsync(target.fileno())
        part.rename(final)
    finally:
        part.unlink(missing_ok=True)
    fsync_directory(final.parent)


def _silence(_: str) -> None:
    return
