"""`etcdutl snapshot ...`; `etcdctl snapshot status` and `restore` run the same functions."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from kvorum.cli.etcdutl.file_work import working
from kvorum.cli.etcdutl.output import Result, check_format, print_result
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.output_version import V3_7, is_since
from kvorum.cli.shared.pflag import BOOL, PATH, STRING, UINT64
from kvorum.cli.shared.stdio import write_error
from kvorum.golang.text import format_size
lazy from kvorum.datadir.restore import RestoreOptions
lazy from kvorum.datadir.restore import restore as restore_snapshot
lazy from kvorum.datadir.status import SnapshotStatus, snapshot_status

STATUS_HEADINGS = ("hash", "revision", "total keys", "total size")


@command("status", "FILE", "Show the hash, revision, key count and size of a snapshot file")
def status(call: Context) -> None:
    show_status(call)


def show_status(call: Context) -> None:
    """Verify a snapshot file and print its status."""
    if len(call.args) != 1:
        raise bad_args("snapshot status requires exactly one argument")
    form = call.get_str("write-out")
    check_format(form)
    with working("Checking") as work:
        found = snapshot_status(Path(call.args[0]), progress=work.bar.report)
    print_result(form, _status_result(found))


def _status_result(found: SnapshotStatus) -> Result:
    """Format the status like the etcdutl of the file's version; see docs/reference/etcdctl.md."""
    hash_, revision, size_bytes = found.hash, found.revision, found.total_size_bytes
    keys = found.living_keys if found.version else found.total_keys  # no version: before 3.6
    cells = (f"{hash_:x}", str(revision), str(keys), format_size(size_bytes))
    json = {"hash": hash_, "revision": revision, "totalKey": keys, "totalSize": size_bytes}
    fields = {"Hash": hash_, "Revision": revision, "Keys": keys, "Size": size_bytes}
    if not found.version:
        return Result(cells=cells, headings=STATUS_HEADINGS, json=json, fields=fields)
    return Result(
        cells=(*cells, found.version),
        headings=(*STATUS_HEADINGS, "version"),
        json=json | {"version": found.version},
        fields=fields | {"Version": found.version},
        is_boxed=is_since(V3_7, found.version),
    )


def restore_flags(*, data_dir_required: bool) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    flags = (
        flag(
            "bump-revision",
            UINT64,
            0,
            "amount to add to the latest revision (requires --mark-compacted)",
        ),
        flag(
            "data-dir",
            PATH,
            "",
            "data directory to create" + ("" if data_dir_required else "  [default: NAME.etcd]"),
            required=data_dir_required,
        ),
        flag(
            "initial-advertise-peer-urls",
            STRING,
            "http://localhost:2380",
            "peer URLs of this member  [default: http://localhost:2380]",
        ),
        flag(
            "initial-cluster",
            STRING,
            "default=http://localhost:2380",
            "initial members of the new cluster, as NAME=URL  [default: "
            "default=http://localhost:2380]",
        ),
        flag(
            "initial-cluster-token",
            STRING,
            "etcd-cluster",
            "unique token of the new cluster  [default: etcd-cluster]",
        ),
        flag(
            "initial-memory-map-size",
            UINT64,
            0,
            "no effect: the memory map grows with the database",
        ),
        flag(
            "mark-compacted",
            BOOL,
            False,
            "mark the bumped revision as compacted, so that watchers list again",
        ),
        flag("name", STRING, "default", "name of this member  [default: default]"),
        flag(
            "skip-hash-check",
            BOOL,
            False,
            "accept a missing or wrong hash, as needed for a copy of member/snap/db",
        ),
        flag("wal-dir", PATH, "", "WAL directory  [default: in --data-dir]"),
    )

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        for add in flags:
            function = add(function)
        return function

    return decorate


@command(
    "restore",
    "FILE",
    "Restore a snapshot to a new data directory",
    "Restore every member of the new cluster from the same file, with the same --initial-cluster "
    "and --initial-cluster-token and its own --name. With --skip-hash-check, the file may also "
    "be a copy of member/snap/db of a stopped Kvorum or stock member.",
)
@restore_flags(data_dir_required=True)
def restore(call: Context) -> None:
    run_restore(call)


def run_restore(call: Context) -> None:
    if len(call.args) != 1:
        raise bad_args("snapshot restore requires exactly one argument")
    name, wal_dir = call.get_str("name"), call.get_str("wal-dir")
    options = RestoreOptions(
        snapshot=Path(call.args[0]),
        data_dir=Path(call.get_str("data-dir") or f"{name}.etcd"),
        wal_dir=Path(wal_dir) if wal_dir else None,
        name=name,
        initial_cluster=call.get_str("initial-cluster"),
        initial_cluster_token=call.get_str("initial-cluster-token"),
        initial_advertise_peer_urls=call.get_str("initial-advertise-peer-urls"),
        skip_hash_check=call.get_bool("skip-hash-check"),
        bump_revision=call.get_int("bump-revision"),
        mark_compacted=call.get_bool("mark-compacted"),
    )
    with working("Restoring") as work:
        restore_snapshot(options, work.log, work.bar.report)


@command("save", "FILE", "Moved to etcdctl snapshot save", hidden=True)
def save(call: Context) -> None:
    write_error('Command "save" is deprecated, Use `etcdctl snapshot save` to download snapshot\n')
    raise bad_args("In order to download snapshot use: `etcdctl snapshot save ...`")
