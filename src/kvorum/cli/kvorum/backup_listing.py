"""The output of `kvorum backup --list` and `--verify`. `restore` accepts each value as printed.

A lineage is the backups of one history of one cluster: see `kvorum.ops.backup.catalog.lineage`.
"""

from collections.abc import Iterator

from kvorum.cli.kvorum.table import format_table
from kvorum.ops.backup.catalog.layout import Catalog, format_time
from kvorum.ops.backup.catalog.lineage import Lineage, format_ranges, group_lineages
from kvorum.ops.backup.catalog.listing import choice_document
from kvorum.ops.operation.output import pluralize
from kvorum.ops.status.implementation import KVORUM


def catalog_text(catalog: Catalog) -> str:
    choice = choice_document(catalog)
    parts = [
        "\n".join(_lineage_lines(lineage, is_newest=lineage.id == choice["lineage"]))
        for lineage in group_lineages(catalog.backups)
    ]
    parts += [
        f"{entry.directory}  cannot be restored: {entry.reason}" for entry in catalog.unusable
    ]
    if choice["choices"]:
        parts.append(f"{choice['refusal']}, so a restore needs --lineage or --backup")
    return "\n\n".join(parts) or "no complete backup"


def _lineage_lines(lineage: Lineage, *, is_newest: bool) -> Iterator[str]:
    last = lineage.last
    name = "Kvorum emulating etcd" if last.implementation == KVORUM else "etcd"
    source = f", {name} {last.server_version}" if last.server_version else ""
    size = f", {pluralize(last.member_count, 'member')}" if last.member_count else ""
    newest = " (newest)" if is_newest else ""
    yield f"lineage {lineage.id}{newest}: cluster {last.cluster_id}{source}{size}"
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
                f"{backup.segment_count}"
                + (f" (and {len(backup.stranded)} after a gap)" if backup.stranded else ""),
            )
            for backup in lineage.backups
        ],
    )
    for backup in lineage.backups:
        yield from (f"{name} is damaged: it is empty" for name in backup.damaged_files)
        if backup.without_quorum:
            yield f"{backup.directory} was taken without a quorum, and may lack later writes"
