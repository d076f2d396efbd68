"""`kvorum restore`: data directories of a cluster as it was at a revision or a moment."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, TypeVar

from kvorum.cli.etcdutl.commands.snapshot import restore as restore_command
from kvorum.cli.kvorum import checklist, restore_plan
from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.recovery_snapshot import snapshot_of_newest
from kvorum.cli.kvorum.runner import FORMS, dry_run_flag, say, show_result
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.pflag import BOOL, PATH, STRING, STRINGS, UINT64
from kvorum.clock import unix_ms
from kvorum.datadir.migrate import migrate
from kvorum.datadir.restore import RestoreOptions, check_options
from kvorum.datadir.restore import restore as restore_snapshot
from kvorum.datadir.staging import Staging
from kvorum.datadir.status import snapshot_status
from kvorum.durable import fsync_directory
from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog import EPOCH, Backup, read_catalog
from kvorum.ops.backup.codec import Unpacker
from kvorum.ops.backup.errors import PART
from kvorum.ops.backup.full import QUIET
from kvorum.ops.backup.lineage import lineages_of
from kvorum.ops.backup.restore import Goal, assemble, choose_backups, cut, private
from kvorum.ops.backup.store import READ_BYTES, open_store
from kvorum.ops.backup.workdir import Workplace
from kvorum.ops.errors import Say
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
"""Flags of `etcdutl snapshot restore`, with the same meaning."""

_TEXT = """\
Without --to-revision and --to-time it restores the newest state that was stored. It restores \
exactly what is asked for, or fails and names the nearest points. The directory is a \
member's of a new cluster; --every-member makes one for each of --initial-cluster, as DIR/NAME.

--bump-revision and --mark-compacted make clients read everything again, which Kubernetes needs. \
--kubernetes sets both, and leads through the steps before and after the restore.

  kvorum restore --store=/var/backups/etcd --data-dir=default.etcd --to-time=2026-12-17T09:30:00Z
"""


def _shared_flags(owner: OwnerT) -> OwnerT:
    vars(owner).setdefault("flags", []).extend(
        one for one in restore_command.flags if one.name in SHARED_FLAGS
    )
    return owner


@command("restore", "", "Bring a cluster back as it was at any revision", _TEXT, words_count=0)
@flag("store", STRING, "", "where the backups are: a folder or a URL")
@flag("from-data-dir", STRINGS, [], "or: what is left of a member; the newest of several counts")
@flag("from-wal-dir", STRINGS, [], "the --wal-dir of each --from-data-dir, in the same order")
@flag("backup", STRING, "", "use this full backup and its segments, by its name in --list")
@flag("lineage", STRING, "", "use this history  [default: the one recorded last]")
@flag("to-revision", UINT64, 0, "the last revision to have")
@flag("to-time", STRING, "", "the moment to go back to: 2026-12-17T09:30:00Z (UTC if not said)")
@flag("age-identity", STRINGS, [], "file with the private key of encrypted backups")
@flag("data-dir", PATH, "", "data directory to make")
@flag("every-member", BOOL, False, "make the directories of all members, below --data-dir")
@flag("for-stock", STRING, "", "make it for stock etcd of this version, such as 3.5")
@flag("save-snapshot", PATH, "", "make this snapshot file instead, for any etcdutl")
@flag("work-dir", PATH, "", "room for three databases, not encrypted  [default: $TMPDIR]")
@flag("output", STRING, FORMS[0], "output: text, json", choices=FORMS)
@flag("kubernetes", BOOL, False, "lead through the checklist of Kubernetes, and bump the revision")
@dry_run_flag
@_shared_flags
def restore(call: Call) -> None:
    with offline():
        _restore(call)


def _restore(call: Call) -> None:
    goal, saved = _goal(call), call.text("save-snapshot")
    dry_run, kubernetes = call.on("dry-run"), call.on("kubernetes")
    _check_target(call)
    # What the flags alone show to be wrong comes before the store is read.
    if not saved:
        version = restore_plan.stock_version(call, None, _silence)
        if not (kubernetes or call.on("every-member")):
            _check_member(restore_plan.members(call, None, _silence)[0], version)
    source, backup = _source(call, goal, say)
    version = None if saved else restore_plan.stock_version(call, backup, say)
    members = [] if saved else restore_plan.members(call, backup, say)
    for member in members:  # before a large backup is fetched
        _check_member(member, version)
    work_dir = call.text("work-dir")
    made = [saved] if saved else [str(one.data_dir) for one in members]
    steps = checklist.walking_through() if kubernetes and not dry_run else nullcontext()
    with Workplace(Path(work_dir) if work_dir else None) as place, steps:
        if kubernetes:  # the store got more changes while the operator stopped the cluster
            same = replace(goal, lineage=backup.lineage) if backup else goal
            source, _ = _source(call, same, _silence)
        snapshot, revision, origin = source(place.folder)
        document = {"from": origin, "revision": revision}
        if dry_run:
            lines = checklist.LINES if kubernetes else ()
            text = "\n".join([f"would make {', '.join(made)}, revision {revision}", *lines])
            show_result(call, document | {"would_make": made, "steps": lines}, text)
            return
        if saved:
            _save(snapshot, Path(saved))
        bump = restore_plan.bump(call, members, snapshot, revision) if members else 0
        if bump:
            say(f"the members will start at revision {restore_plan.bumped(snapshot, bump)}")
        for member in members:
            say(f"making {member.data_dir}, revision {revision}")
            _make(replace(member, snapshot=snapshot, bump_revision=bump), version)
    show_result(call, document | {"made": made}, f"revision {revision} is in {', '.join(made)}")


def _check_target(call: Call) -> None:
    saved = call.text("save-snapshot")
    if not saved:
        if not call.text("data-dir"):
            raise ConfigError("say where to: --data-dir, or --save-snapshot for a file")
        return
    of_directories = {*SHARED_FLAGS, "data-dir", "every-member", "for-stock", "kubernetes"}
    for name in sorted(of_directories.intersection(call.flag_set.changed)):
        raise ConfigError(f"--{name} is for data directories; give --data-dir, not --save-snapshot")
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
"""Makes a snapshot file in a folder; the file, its revision, and where it is from."""


def _source(call: Call, goal: Goal, tell: Say) -> tuple[Source, Backup | None]:
    """What to restore from, and the backup that will be tried first. Checks the flags for it."""
    url, data_dirs = call.text("store"), [Path(one) for one in call.strings("from-data-dir")]
    wal_dirs = [Path(one) for one in call.strings("from-wal-dir")]
    if bool(url) == bool(data_dirs):
        raise ConfigError("say where from: --store, or --from-data-dir")
    if len(wal_dirs) not in {0, len(data_dirs)}:
        raise ConfigError("give --from-wal-dir once for each --from-data-dir")
    if data_dirs:
        if goal.time_ms is not None:
            raise ConfigError("a data directory has no times; use --to-revision, or a --store")
        if goal.backup or goal.lineage or call.strings("age-identity"):
            raise ConfigError("--backup, --lineage and --age-identity are for a --store")
        for one in data_dirs:  # its member may still run: --kubernetes stops it later
            if not (one / "member").exists():
                raise ConfigError(f"--from-data-dir: {one / 'member'}: no such file or directory")

        def survivor(folder: Path) -> tuple[Path, int, str]:
            snapshot = snapshot_of_newest(data_dirs, folder, say, wal_dirs)
            if goal.revision is not None:
                return cut(snapshot, None, goal.revision, say), goal.revision, "data directory"
            return snapshot, snapshot_status(snapshot).revision, "data directory"

        return survivor, None
    unpacker = Unpacker(map(Path, call.strings("age-identity")))
    store = open_store(url)
    catalog = read_catalog(store)
    backups = choose_backups(catalog, goal)
    for unusable in catalog.unusable:
        tell(f"left out: {unusable.folder}: {unusable.reason}")
    if (count := len(lineages_of(catalog.backups))) > 1 and not (goal.backup or goal.lineage):
        tell(
            f"the store has {count} lineages, and this is {backups[0].lineage} of cluster"
            f" {backups[0].cluster_id}; `kvorum backup --list --store=STORE` shows the others"
        )

    def stored(folder: Path) -> tuple[Path, int, str]:
        snapshot, revision, used = assemble(store, backups, goal, unpacker, folder, say)
        return snapshot, revision, used.folder

    return stored, backups[0]


def _make(options: RestoreOptions, stock: Version | None) -> None:
    """Make one data directory; one for stock etcd gets its name only when it is converted."""
    if stock is None:
        restore_snapshot(options, QUIET)
        return
    final = options.data_dir
    _check_new(final, "--data-dir")
    converting = final.with_name(f"{final.name}.converting")
    shutil.rmtree(converting, ignore_errors=True)
    restore_snapshot(replace(options, data_dir=converting), QUIET)
    migrate(
        converting,
        log=QUIET,
        target_version=stock,
        force=True,  # no member of the new cluster has run yet
        format="stock",
        wal_dir=options.wal_dir,
    )
    converting.rename(final)
    fsync_directory(final.parent)


def _goal(call: Call) -> Goal:
    revision, text = call.number("to-revision"), call.text("to-time")
    goal = Goal(backup=call.text("backup"), lineage=call.text("lineage"))
    if "to-revision" in call.flag_set.changed and not revision:
        raise ConfigError("--to-revision must be 1 or more; leave it out for the newest state")
    if revision and text:
        raise ConfigError("give --to-revision or --to-time, not both")
    if "to-time" not in call.flag_set.changed:
        return replace(goal, revision=revision or None)
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ConfigError(f"--to-time {text!r} must be like 2026-12-17T09:30:00Z") from None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    time_ms = (moment - EPOCH) // timedelta(milliseconds=1)
    if not 0 <= time_ms <= unix_ms():
        raise ConfigError(
            f"--to-time {text} is {'in the future' if time_ms > 0 else 'before 1970'}"
        )
    return replace(goal, time_ms=time_ms)


def _save(snapshot: Path, final: Path) -> None:
    """Give the snapshot its place, which may be on another disk."""
    _check_new(final, "--save-snapshot")
    part = final.with_name(final.name + PART)
    part.unlink(missing_ok=True)  # a leftover may have another mode
    try:
        with snapshot.open("rb") as source, open(part, "xb", opener=private) as target:
            shutil.copyfileobj(source, target, READ_BYTES)
            target.flush()
            os.fsync(target.fileno())
        part.rename(final)
    finally:
        part.unlink(missing_ok=True)
    fsync_directory(final.parent)


def _silence(_: str) -> None:
    return
