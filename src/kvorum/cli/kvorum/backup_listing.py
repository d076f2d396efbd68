"""The output of `kvorum backup --list` and `--verify`. `restore` accepts each value as printed."""

from __future__ import annotations

from collections.abc import Iterator

from kvorum.cli.kvorum.table import format_table
from kvorum.ops.backup.catalog import Backup, Catalog, format_time
from kvorum.ops.backup.lineage import Lineage, format_ranges, group_lineages
from kvorum.ops.implementation import KVORUM
from kvorum.ops.legacy import with_legacy_fields
from kvorum.ops.plural import pluralize


def backup_document(backup: Backup) -> dict[str, object]:
    """Return a backup's JSON form."""
    document = {
        "name": backup.directory,
        "format": backup.format,
        "lineage": backup.lineage,
        "cluster_id": backup.cluster_id,
        "member": backup.member,
        "cross_checked_with": backup.cross_checked_with,
        "implementation": backup.implementation,
        "server_version": backup.server_version,
        "member_count": backup.member_count,
        "revision": backup.revision,
        "compact_revision": backup.compact_revision,
        "time": format_time(backup.time_ms),
        "newest_revision": backup.newest,
        "newest_time": format_time(backup.newest_ms),
        "size_bytes": backup.size_bytes,
        "sha256": backup.sha256,
        "hash_kv": backup.hash_kv,
        "segments": len(backup.segments),
        "stranded_segments": len(backup.stranded),
        "gap": backup.gap,
    }
    return with_legacy_fields(document, segments="pieces")


def catalog_document(catalog: Catalog) -> dict[str, object]:
    """Return a store's JSON form."""
    return {
        "backups": [backup_document(backup) for backup in catalog.backups],
        "lineages": [
            {
                "id": lineage.id,
                "cluster_id": lineage.last.cluster_id,
                "backups": [backup.directory for backup in lineage.backups],
                "ranges": lineage.ranges,
                "gaps": lineage.gaps,
            }
            for lineage in group_lineages(catalog.backups)
        ],
        "unusable": [
            {"name": entry.directory, "reason": entry.reason} for entry in catalog.unusable
        ],
    }


def catalog_text(catalog: Catalog) -> str:
    lineages = group_lineages(catalog.backups)
    parts = [
        "\n".join(_lineage_lines(lineage, is_newest=lineage is lineages[-1]))
        for lineage in lineages
    ]
    parts += [
        f"{entry.directory}  cannot be restored: {entry.reason}" for entry in catalog.unusable
    ]
    return "\n\n".join(parts) or "no complete backup"


def _lineage_lines(lineage: Lineage, *, is_newest: bool) -> Iterator[str]:
    last = lineage.last
    name = "Kvorum emulating etcd" if last.implementation == KVORUM else "etcd"
    source = f", {name} {last.server_version}" if last.server_version else ""
    size = f", {pluralize(last.member_count, 'member')}" * bool(last.member_count)
    yield f"lineage {lineage.id}{' (newest)' * is_newest}: cluster {last.cluster_id}{source}{size}"
    yield f"restorable revisions: {format_ranges(lineage.ranges)}"
    if lineage.gaps:
        yield f"gaps: {format_ranges(lineage.gaps)}"
    yield format_table(
        ("BACKUP", "REVISION", "TIME", "LATEST REVISION", "LATEST TIME", "SEGMENTS"),
        [
            (
                backup.directory,
                backup.revision,
                format_time(backup.time_ms),
                backup.newest,
                format_time(backup.newest_ms),
                f"{len(backup.segments)}"
                + f" (and {len(backup.stranded)} after a gap)" * bool(backup.stranded),
            )
            for backup in lineage.backups
        ],
    )
