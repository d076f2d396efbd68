"""`kvorum restore`: data directories of a cluster as it was at a revision or a moment."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, TypeVar

from kvorum.cli.etcdutl.commands.snapshot import restore as restore_command
from kvorum.cli.kvorum import checklist
from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.operation import FORMS, dry_run_flag, show_result
from kvorum.cli.kvorum.surviving import snapshot_of_newest
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.pflag import BOOL, PATH, STRING, STRINGS, UINT64
from kvorum.cli.shared.stdio import write_error
from kvorum.clock import unix_ms
from kvorum.cluster.urls import parse_initial_cluster
from kvorum.datadir.migrate import migrate, parse_target_version
from kvorum.datadir.restore import RestoreOptions, check_options
from kvorum.datadir.restore import restore as restore_snapshot
from kvorum.datadir.staging import Staging
from kvorum.datadir.status import snapshot_status
from kvorum.durable import fsync_directory
from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog import read_catalog
from kvorum.ops.backup.failing import PART
from kvorum.ops.backup.packing import Unpacker
from kvorum.ops.backup.store import READ_BYTES, open_store
from kvorum.ops.backup.taking import QUIET
from kvorum.ops.backup.workplace import Workplace
from kvorum.ops.restore import Goal, assemble, choose_backup, cut
from kvorum.proto.versions import NEWEST_STOCK, Version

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
Without --to-revision and --to-time it restores all that was stored. The directory is a \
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
    goal, stock = _goal(call), call.text("for-stock")
    version = parse_target_version(stock, lowest=Version(3, 4, 0)) if stock else None
    if version is not None and version > NEWEST_STOCK:
        raise ConfigError(
            f"--for-stock ends at {NEWEST_STOCK.short}; the next etcd starts on that too"
        )
    saved = call.text("save-snapshot")
    members = [] if saved else list(_members(call))
    dry_run, kubernetes = call.on("dry-run"), call.on("kubernetes")
    if saved and kubernetes:
        raise ConfigError(
            "--kubernetes makes data directories; give --data-dir, not --save-snapshot"
        )
    if saved:
        _check_new(Path(saved), "--save-snapshot")
    for member in members:  # before a large backup is fetched
        check_options(member)
        if version is not None:
            _check_new(member.data_dir, "--data-dir")
        Staging(member.data_dir, member.wal_dir).check()
    source = _source(call, goal)
    work_dir = call.text("work-dir")
    made = [saved] if saved else [str(one.data_dir) for one in members]
    steps = checklist.walking_through() if kubernetes and not dry_run else nullcontext()
    with Workplace(Path(work_dir) if work_dir else None) as place, steps:
        if kubernetes:  # the store got more changes while the operator stopped the cluster
            source = _source(call, goal)
        snapshot, revision, origin = source(place.folder)
        document = {"from": origin, "revision": revision}
        if dry_run:
            lines = checklist.LINES if kubernetes else ()
            text = "\n".join([f"would make {', '.join(made)}, revision {revision}", *lines])
            show_result(call, document | {"would_make": made, "steps": lines}, text)
            return
        if saved:
            _save(snapshot, Path(saved))
        for member in members:
            _say(f"making {member.data_dir}, revision {revision}")
            _make(replace(member, snapshot=snapshot), version)
    show_result(call, document | {"made": made}, f"revision {revision} is in {', '.join(made)}")


def _check_new(path: Path, flag_name: str) -> None:
    if path.exists():
        raise ConfigError(f"{path} exists; choose another {flag_name}, or move it away")


Source = Callable[[Path], tuple[Path, int, str]]
"""Makes a snapshot file in a folder; the file, its revision, and where it is from."""


def _source(call: Call, goal: Goal) -> Source:
    """What to restore from; everything that the flags name is checked."""
    url, data_dirs = call.text("store"), [Path(one) for one in call.strings("from-data-dir")]
    if bool(url) == bool(data_dirs):
        raise ConfigError("say where from: --store, or --from-data-dir")
    if data_dirs:
        if goal.time_ms is not None:
            raise ConfigError("a data directory has no times; use --to-revision, or a --store")
        for one in data_dirs:  # its member may still run: --kubernetes stops it later
            if not (one / "member").exists():
                raise ConfigError(f"--from-data-dir: {one / 'member'}: no such file or directory")

        def survivor(folder: Path) -> tuple[Path, int, str]:
            snapshot = snapshot_of_newest(data_dirs, folder, _say)
            if goal.revision is not None:
                return cut(snapshot, None, goal.revision), goal.revision, "data directory"
            return snapshot, snapshot_status(snapshot).revision, "data directory"

        return survivor
    unpacker = Unpacker(map(Path, call.strings("age-identity")))
    store = open_store(url)
    backup = choose_backup(read_catalog(store, _say), goal)

    def stored(folder: Path) -> tuple[Path, int, str]:
        return *assemble(store, backup, goal, unpacker, folder, _say), backup.folder

    return stored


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


def _members(call: Call) -> Iterator[RestoreOptions]:
    """What is to be made; the snapshot is not known yet."""
    folder, wal_dir = call.text("data-dir"), call.text("wal-dir")
    if not folder:
        raise ConfigError("say where to: --data-dir, or --save-snapshot for a file")
    kubernetes = call.on("kubernetes")
    options = RestoreOptions(
        snapshot=Path(),
        data_dir=Path(folder),
        wal_dir=Path(wal_dir) if wal_dir else None,
        name=call.text("name"),
        initial_cluster=call.text("initial-cluster"),
        initial_cluster_token=call.text("initial-cluster-token"),
        initial_advertise_peer_urls=call.text("initial-advertise-peer-urls"),
        bump_revision=call.number("bump-revision")
        or (checklist.BUMP_REVISION if kubernetes else 0),
        mark_compacted=call.on("mark-compacted") or kubernetes,
    )
    if not call.on("every-member"):
        yield options
        return
    if wal_dir:
        raise ConfigError("--wal-dir is of one member; with --every-member the logs are inside")
    for name, urls in parse_initial_cluster(options.initial_cluster).items():
        yield replace(
            options,
            data_dir=options.data_dir / name,
            name=name,
            initial_advertise_peer_urls=",".join(urls),
        )


def _goal(call: Call) -> Goal:
    revision, text = call.number("to-revision"), call.text("to-time")
    if revision and text:
        raise ConfigError("give --to-revision or --to-time, not both")
    if not text:
        return Goal(revision=revision or None)
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ConfigError(f"--to-time {text!r} must be like 2026-12-17T09:30:00Z") from None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    time_ms = int(moment.timestamp() * 1000)
    if time_ms > unix_ms():
        raise ConfigError(f"--to-time {text} is in the future")
    return Goal(time_ms=time_ms)


def _save(snapshot: Path, final: Path) -> None:
    """Give the snapshot its place, which may be on another disk."""
    _check_new(final, "--save-snapshot")
    part = final.with_name(final.name + PART)
    with snapshot.open("rb") as source, part.open("wb") as target:
        shutil.copyfileobj(source, target, READ_BYTES)
        target.flush()
        os.fsync(target.fileno())
    part.rename(final)
    fsync_directory(final.parent)


def _say(text: str) -> None:
    write_error(f"{text}\n")
