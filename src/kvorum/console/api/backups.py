"""The Backups view: whether the cluster is protected, and the command that restores it.

A lineage is the backups of one history of one cluster: see `kvorum.ops.backup.catalog.lineage`.
"""

import os
import shlex
from functools import partial
from itertools import pairwise

from kvorum.console.api.call import Call, Document, Documents
from kvorum.console.cluster_id import require_shown
from kvorum.errors import ConfigError, WireError
from kvorum.ops.backup.catalog.codec import ENCRYPTED
from kvorum.ops.backup.catalog.coverage import find_coverage, read_first_row
from kvorum.ops.backup.catalog.layout import (
    format_time,
    parse_time,
    read_summaries,
)
from kvorum.ops.backup.catalog.lineage import Lineage, group_lineages
from kvorum.ops.backup.catalog.listing import catalog_document
from kvorum.ops.backup.catalog.position import read_position
from kvorum.ops.backup.catalog.recent import read_recent
from kvorum.ops.backup.stores.fanout import to_daemon_thread
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.recovery.point_in_time import RestoreTarget, find_backups
from kvorum.ops.status.cluster_status import member_client
from kvorum.ops.status.connection_errors import reason_of
from kvorum.runtime.clock import unix_ms

BACKUPS_MAX = 500
"""Older backups count towards the ranges, but are not listed."""
TIMES_MAX = 200


def _store_of(call: Call) -> tuple[str, Store]:
    store = call.console.store
    if store is None:
        raise ConfigError("the console was started without --store")
    url = store.url if "://" in store.url else os.path.abspath(store.url)
    return url, store


async def catalog(call: Call) -> Documents:
    """List the store's backups and lineages.

    With `recent`, the segments of old backups are not looked for: their `is_listed` is false. With
    `coverage`, the report is sent again with that field, which has to wait for the cluster.
    """
    wants_coverage = call.flag("coverage")
    url, store = _store_of(call)
    found = await to_daemon_thread(read_recent, store)
    if not (call.flag("recent") or all(backup.is_listed for backup in found.backups)):
        found = await to_daemon_thread(read_summaries, store)
    document, lineages = catalog_document(found), group_lineages(found.backups)
    for row, backup in zip(document["backups"], found.backups, strict=True):
        row["is_listed"] = backup.is_listed
    for row, entry in zip(document["unusable"], found.unusable, strict=True):
        row["is_unreadable"] = entry.is_unreadable
    for row, lineage in zip(document["lineages"], lineages, strict=True):
        # Below `listed_from`, segments that were not looked for may close what looks like a gap.
        ends = (later.revision for one, later in pairwise(lineage.backups) if not one.is_listed)
        listed_from = max(ends, default=0)
        row |= {
            "listed_from": listed_from,
            "gaps": [gap for gap in lineage.gaps if gap[0] > listed_from],
            "backups": len(lineage.backups),
            "newest_revision": lineage.newest,
            "newest_time": format_time(lineage.newest_ms),
            "age_s": (unix_ms() - lineage.newest_ms) / 1000,
            "times": _times(lineage, max(2, TIMES_MAX // len(lineages))),
        }
    lists = {name: document[name][-BACKUPS_MAX:] for name in ("backups", "lineages", "unusable")}
    report = {
        "store": url,
        "store_flag": shlex.quote(f"--store={url}"),
        "read_error": found.read_error,
        "omitted": {name: len(document[name]) - len(rows) for name, rows in lists.items()},
        **document,
        **lists,
    }
    yield report
    if not wants_coverage:
        return
    try:
        coverage = await _coverage(call, lineages)
    except WireError as error:
        coverage = {"error": reason_of(error)}
    yield report | {"coverage": coverage}


def _times(lineage: Lineage, count: int) -> list[tuple[int, str]]:
    """Return revisions with their recorded times, at most one in each of `count` equal spans."""
    points = [(backup.revision, backup.time_ms) for backup in lineage.backups]
    points += [(one.last, one.end_ms) for backup in lineage.backups for one in backup.segments]
    first = lineage.ranges[0][0]
    width = (lineage.newest - first) // count + 1
    spread = {(revision - first) // width: (revision, ms) for revision, ms in sorted(points)}
    return [(revision, format_time(ms)) for revision, ms in spread.values()]


async def _coverage(call: Call, lineages: list[Lineage]) -> Document:
    """Report which lineage continues the cluster's history, and what it does not cover yet."""
    view = (await call.console.observer.recent()).require_view()
    require_shown(view.id)
    cluster = {"cluster_id": f"{view.id:x}"}
    serving = [one for one in view.voters if one.status and one.status.leader]
    if view.alarms_error or not serving:  # listing the alarms takes a quorum
        return cluster | {"error": "the cluster has no quorum"}
    async with member_client(call.client, min(serving, key=lambda one: one.read_error)) as member:
        position = await read_position(member)
        coverage = await find_coverage(lineages, position, partial(read_first_row, member))
    return cluster | {
        "revision": position.revision,
        "lineage": coverage.lineage and coverage.lineage.id,
        "uncovered": coverage.uncovered,
        "is_confirmed": coverage.is_confirmed,
        "reason": coverage.reason,
    }


async def restore_command(call: Call) -> Documents:
    """Return the command that restores `point`: a revision, a time, `latest` or nothing."""
    point, lineage = call.text("point").strip().removesuffix("UTC").rstrip(), call.text("lineage")
    point = point.removeprefix("--to-time=").removeprefix("--to-revision=")  # as errors name it
    point = "" if point.lower() == "latest" else point
    revision = int(point) if point.isdecimal() and len(point) < 20 else None
    time_ms = parse_time(point, is_utc=True) if point and revision is None else None
    url, store = _store_of(call)
    target = RestoreTarget(revision=revision, time_ms=time_ms, lineage=lineage)
    _, (backup, *_) = await to_daemon_thread(find_backups, store, target)
    words = ["kvorum", "restore", f"--store={url}", f"--lineage={backup.lineage}"]
    if revision is not None:
        words.append(f"--to-revision={revision}")
    if time_ms is not None:
        words.append(f"--to-time={format_time(time_ms)}")
    if backup.file.endswith(ENCRYPTED):  # the suffix of age files
        words.append("--age-identity=KEY_FILE")
    if backup.member_count > 1:
        words.append("--all-members")
    yield {"command": shlex.join([*words, "--data-dir=restored.etcd"]), "backup": backup.directory}


READS = {"backups": catalog, "restore-command": restore_command}
