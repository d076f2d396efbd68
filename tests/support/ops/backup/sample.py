"""The record of a backup."""

from kvorum.ops.backup.catalog.layout import Backup

BACKUP = Backup(
    directory="f",
    file="full.db.zst",
    cluster_id="1",
    member="m1",
    revision=2,
    compact_revision=-1,
    time_ms=0,
    size_bytes=3,
    sha256="00",
    hash_kv=4,
)
