"""The Backups view: what a store can restore, and with which command."""

from __future__ import annotations

import os
import shlex

from kvorum.console.api.call import Call, Documents
from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog import Catalog, format_time, parse_time, read_catalog
from kvorum.ops.backup.codec import ENCRYPTED
from kvorum.ops.backup.listing import catalog_document
from kvorum.ops.backup.restore import RestoreTarget, choose_backups
from kvorum.ops.backup.threads import to_daemon_thread

BACKUPS_MAX = 500
"""Older backups count towards the ranges, but are not listed."""


async def _read(call: Call) -> tuple[str, Catalog]:
    store = call.console.store
    if store is None:
        raise ConfigError("the console was started without --store")
    url = store.url if "://" in store.url else os.path.abspath(store.url)  # noqa: ASYNC240
    return url, await to_daemon_thread(read_catalog, store)


async def catalog(call: Call) -> Documents:
    url, found = await _read(call)
    document = catalog_document(found)
    for lineage in document["lineages"]:
        lineage["backups"] = len(lineage["backups"])
    yield {"store": url, **{name: rows[-BACKUPS_MAX:] for name, rows in document.items()}}


async def restore_command(call: Call) -> Documents:
    """Return the command that restores `point`: a revision, a time, or empty for the latest."""
    point, lineage = call.text("point").strip(), call.text("lineage")
    revision = int(point) if point.isdecimal() and len(point) < 20 else None
    time_ms = parse_time(point) if point and revision is None else None
    url, found = await _read(call)
    backup = choose_backups(
        found, RestoreTarget(revision=revision, time_ms=time_ms, lineage=lineage)
    )[0]
    words = ["kvorum", "restore", f"--store={url}", f"--lineage={backup.lineage}"]
    if revision is not None:
        words.append(f"--to-revision={revision}")
    if time_ms is not None:
        words.append(f"--to-time={format_time(time_ms)}")
    if backup.file.endswith(ENCRYPTED):
        words.append("--age-identity=KEY_FILE")
    yield {"command": shlex.join([*words, "--data-dir=restored.etcd"]), "backup": backup.directory}


READS = {"backups": catalog, "restore-command": restore_command}
