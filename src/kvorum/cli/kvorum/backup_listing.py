"""What `kvorum backup --list` and `--verify` print. Each value can be given back to `restore`."""

from __future__ import annotations

from collections.abc import Iterator

from kvorum.ops.backup.catalog import Backup, Catalog, iso
from kvorum.ops.backup.lineage import Lineage, lineages_of, spans_text


def backup_document(one: Backup) -> dict[str, object]:
    """A backup for programs."""
    return {
        "name": one.folder,
        "format": one.format,
        "lineage": one.lineage,
        "cluster_id": one.cluster_id,
        "member": one.member,
        "cross_checked_with": one.cross_checked_with,
        "implementation": one.implementation,
        "server_version": one.server_version,
        "member_count": one.member_count,
        "revision": one.revision,
        "compact_revision": one.compact_revision,
        "time": iso(one.time_ms),
        "newest_revision": one.newest,
        "newest_time": iso(one.newest_ms),
        "size_bytes": one.size_bytes,
        "sha256": one.sha256,
        "hash_kv": one.hash_kv,
        "pieces": len(one.segments),
        "stranded_segments": len(one.stranded),
        "gap": one.gap,
    }


def catalog_document(catalog: Catalog) -> dict[str, object]:
    """A store for programs."""
    return {
        "backups": [backup_document(one) for one in catalog.backups],
        "lineages": [
            {
                "id": one.id,
                "cluster_id": one.last.cluster_id,
                "backups": [backup.folder for backup in one.backups],
                "ranges": one.ranges,
                "gaps": one.gaps,
            }
            for one in lineages_of(catalog.backups)
        ],
        "unusable": [{"name": one.folder, "reason": one.reason} for one in catalog.unusable],
    }


def catalog_text(catalog: Catalog) -> str:
    lineages = lineages_of(catalog.backups)
    parts = ["\n".join(_lineage_lines(one, is_newest=one is lineages[-1])) for one in lineages]
    parts += [f"{one.folder}  cannot be restored: {one.reason}" for one in catalog.unusable]
    return "\n\n".join(parts) or "there is no whole backup"


def _lineage_lines(lineage: Lineage, *, is_newest: bool) -> Iterator[str]:
    last = lineage.last
    source = f", {last.implementation} {last.server_version}" if last.server_version else ""
    size = f", {last.member_count} member{'s' * (last.member_count > 1)}" * bool(last.member_count)
    yield f"lineage {lineage.id}{' (newest)' * is_newest}: cluster {last.cluster_id}{source}{size}"
    yield f"restorable revisions: {spans_text(lineage.ranges)}"
    if lineage.gaps:
        yield f"gaps: {spans_text(lineage.gaps)}"
    for one in lineage.backups:
        stranded = f"; {len(one.stranded)} later segments lie behind a gap" * bool(one.stranded)
        yield (
            f"{one.folder}  revision {one.revision} of {iso(one.time_ms)}, changes up to revision"
            f" {one.newest} of {iso(one.newest_ms)}{stranded}"
        )
