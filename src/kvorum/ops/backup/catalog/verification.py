"""`kvorum backup --verify`: reads every chain (see `layout`) to find what can be restored."""

from dataclasses import dataclass
from pathlib import Path

from kvorum.errors import CorruptionError
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.fetch import ChainReader, read_heads
from kvorum.ops.backup.catalog.layout import (
    Backup,
    Catalog,
    Unusable,
    catalog_of,
    list_backups,
    read_directory,
)
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.operation.errors import ProgressCallback
from kvorum.ops.operation.output import pluralize


@dataclass(frozen=True, slots=True)
class VerificationResult:
    """The result of verifying a store."""

    catalog: Catalog
    """The summaries of the intact backups."""
    damage: list[str]
    """Errors in segments. Corrupt full backups are in `catalog.unusable`."""
    not_decrypted: list[str]
    """Encrypted backups of which only the checksums were verified."""
    uploads: list[str]
    """Unfinished uploads; empty if the store does not list them."""

    @property
    def problems(self) -> list[str]:
        catalog = self.catalog
        unusable = [f"{entry.directory}: {entry.reason}" for entry in catalog.unusable]
        gaps = [
            f"{backup.directory}: its segments have a gap after revision {backup.newest}"
            for backup in catalog.backups
            if backup.stranded
        ]
        files = (name for backup in catalog.backups for name in backup.damaged_files)
        damage = [*self.damage, *(f"{name} is damaged: it is empty" for name in files)]
        return damage + unusable + gaps + ([] if catalog.backups else ["no complete backup"])


def verify_store(
    store: Store, unpacker: Unpacker, directory: Path, report_progress: ProgressCallback
) -> VerificationResult:
    """Check each file's checksum and, unless it is encrypted and there is no key, its content.

    Raises:
        StoreError: the store cannot be listed.
        ConfigError: a backup is encrypted for another key than the given ones.
    """
    directories, damage = list_backups(store), list[str]()

    def verify(name: str) -> Backup | Unusable | None:
        backup, _ = read_directory(store, name)
        if not isinstance(backup, Backup):
            return backup
        report_progress(f"verifying {name} and {pluralize(len(backup.segments), 'segment')}")
        reader = ChainReader(store, backup, unpacker if unpacker.can_try(backup.file) else None)
        try:
            return _verify(reader, directory / "file", damage).summary()
        except (StoreError, CorruptionError) as error:
            return Unusable(name, str(error), backup.newest_ms)

    catalog = catalog_of(map(verify, directories))
    not_decrypted = [one.directory for one in catalog.backups if not unpacker.can_try(one.file)]
    uploads = []
    try:
        uploads = [upload.name for upload in store.uploads(directories)]
    except StoreError as error:
        report_progress(f"warning: unfinished uploads were not listed: {error}")
    return VerificationResult(catalog, damage, not_decrypted, uploads)


def _verify(reader: ChainReader, path: Path, damage: list[str]) -> Backup:
    """Return the backup up to its first corrupt segment, whose error is added to `damage`."""
    reader.fetch_full(path)
    heads = read_heads(reader.store, reader.backup, reader.backup.segments)
    for segment in reader.backup.segments:
        try:
            reader.fetch_segments([segment], path, heads=heads)
        except (StoreError, CorruptionError) as error:
            damage.append(str(error))
            return reader.backup.ending_before(segment)
    return reader.backup
