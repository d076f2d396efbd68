"""`kvorum backup` and `restore`, of stock members."""

import re
import shutil
from contextlib import contextmanager
from functools import cache

from tests.support.waiting import wait_until

from bench.survey.cell import cell, growth, table
from bench.survey.data import APP, KEYS, filled, holding, names, snapshot_status, texts
from kvorum.ops.backup.stores.errors import PART


def back_up(side):
    store = side.new_folder()
    side.run("kvorum", "backup", "--once", filled(side.stock).flag, f"--store={store}")
    return store


@cache
def filled_store(side):
    with side.free():
        return back_up(side)


@contextmanager
def service(side, member, store):
    """Yield a function that waits until the service has stored a revision."""

    def wait_stored(revision):
        # Not the temporary file: the service is killed next, perhaps before it renames that.
        name = re.compile(rf"-0*{revision}\b(?!.*{re.escape(PART)}$)")
        wait_until(lambda: any(name.search(path.name) for path in store.glob("*/*")), "no segment")

    flags = member.flag, f"--store={store}", "--incremental-interval=500ms"
    with side.start("kvorum", "backup", *flags):
        wait_until(lambda: any(store.glob("*/manifest.json")), "no full backup")
        yield wait_stored


@cell("kvorum/backup", "50,000 keys; stock: snapshot save, restore and hashkv", kind="nearest")
def backup(side):
    if side.is_stock:
        store = side.new_folder()
        side.run("etcdctl", filled(side).flag, "snapshot", "save", store / "db")
        side.run("etcdutl", "snapshot", "restore", store / "db", f"--data-dir={store}/data")
        side.run("etcdutl", "hashkv", store / "data/member/snap/db")
    else:
        store = back_up(side)
    has_files = any(store.iterdir())
    shutil.rmtree(store)
    return has_files


@cache
def filled_file(side):
    return filled(side.stock).save(side.new_folder() / "snapshot")


@table(
    {
        "kvorum/restore": ("50,000 keys; stock: snapshot restore and hashkv", filled_store),
        "kvorum/restore-file": ("the same from a snapshot file", filled_file),
    },
    kind="nearest",
)
def restore(source, side):
    with side.new_member() as member:
        if side.is_stock:
            side.run("etcdutl", "snapshot", "restore", filled_file(side), *member.identity)
            side.run("etcdutl", "hashkv", member.server.data_dir / "member/snap/db")
        else:
            flags = f"--store={source(side)}", "--bump-revision=0"
            side.run("kvorum", "restore", *flags, *member.identity)
        return member.start().HashKV().hash


@cell(
    "kvorum/backup-large-delete",
    "the member's CPU until a delete of 30,000 keys is stored; stock: a watch",
    kind="nearest",
    rounds=1,
)
def large_delete(side):
    with holding(side.stock, names(30_000, key_bytes=70)) as member:
        if side.is_stock:
            with member.watch(APP) as take, side.cpu(member):
                member.DeleteRange(**APP)
                take(30_000)
        else:
            with service(side, member, side.new_folder()) as wait_stored, side.cpu(member):
                wait_stored(member.DeleteRange(**APP).header.revision)
        return member.revision()


@growth("kvorum/restore-segments", "a full backup and segments with N puts", size=KEYS // 10)
def restore_segments(side, count):
    store, snapshot = side.new_folder(), side.new_folder() / "snapshot"
    with side.stock.member() as member, service(side, member, store) as wait_stored:
        wait_stored(revision := member.fill(texts(count)))
    flags = f"--store={store}", f"--to-revision={revision}", f"--save-snapshot={snapshot}"
    side.run("kvorum", "restore", *flags)
    return snapshot_status(side, snapshot)[1] == count
