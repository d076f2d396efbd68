"""`kvorum keys` behind a compaction, from a backup store and from a snapshot file."""

import json
from functools import cache
from pathlib import Path
from typing import NamedTuple

from bench.survey.calls import prefix
from bench.survey.cell import growth_table
from bench.survey.cells.backups import service
from bench.survey.data import KEYS, holding, key, rewrites, texts
from bench.survey.side import Endpoint

NAMESPACE, OBJECTS = b"/registry/namespaces/shop", b"/registry/configmaps/shop/"
DELETED = key(1)
COMMANDS = {
    "history": ("history of a deleted key", f"history {DELETED.decode()}"),
    "diff": ("diff after a fifth changed", "diff /app/ --from-revision={before}"),
    "undelete": ("undelete one key", f"undelete {DELETED.decode()} --dry-run"),
    "namespace": ("undelete N / 10 objects", "undelete --namespace=shop --dry-run"),
    "rollback": (
        "rollback after a fifth changed",
        "rollback /app/ --to-revision={before} --no-delete --dry-run",
    ),
}


class Compacted(NamedTuple):
    member: Endpoint
    before: int
    """The revision of the full backup and of the file."""
    store: Path
    file: Path


def kubernetes_object(kind, name, **metadata):
    metadata |= {"name": name, "uid": f"uid-{name}"}
    return json.dumps({"apiVersion": "v1", "kind": kind, "metadata": metadata}).encode()


@cache
def compacted(side, count):
    """Return a stock member that has changed and deleted keys since its backup, and compacted."""
    objects = [(NAMESPACE, kubernetes_object("Namespace", "shop"))]
    for name in map(str, range(count // 10)):
        objects += [
            (OBJECTS + name.encode(), kubernetes_object("ConfigMap", name, namespace="shop"))
        ]
    member, store = holding(side.stock, texts(count), objects), side.new_folder()
    before, file = member.revision(), member.save(side.new_folder() / "snapshot")
    with service(side, member, store) as wait_stored:
        member.fill(rewrites(count))
        member.fill([(NAMESPACE, kubernetes_object("Namespace", "shop", deletionTimestamp="now"))])
        for deleted in (prefix(OBJECTS), {"key": NAMESPACE}, {"key": DELETED}):
            member.DeleteRange(**deleted)
        wait_stored(revision := member.fill([(b"compact_rev_key", b"")]))
    member.Compact(revision=revision, physical=True)
    return Compacted(member, before, store, file)


@growth_table(
    {
        f"keys/{source}-{name}": (f"{about}, from a {source} with N keys", source, line)
        for source in ("store", "file")
        for name, (about, line) in COMMANDS.items()
    },
    size=KEYS // 10,
)
def behind_compaction(source, line, side, count):
    member, before, store, file = compacted(side, count)
    words = line.format(before=before).split()
    place = store if source == "store" else file
    return side.run("kvorum", "keys", *words, f"--store={place}", member.flag)
