"""A catalog whose cost depends on the number of backups, and not on their segments.

A chain (see `layout`) is *listed* by reading its directory's file names, which describe its
segments. A service ends a chain where its next one begins. So the latest state of a lineage is in
its last chains, however many backups of `--once` have followed, and older ones need not be listed.
"""

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from kvorum.ops.backup.catalog.layout import (
    Backup,
    Catalog,
    Unusable,
    catalog_of,
    list_backups,
    list_files,
    read_directory,
    read_manifest,
)
from kvorum.ops.backup.catalog.lineage import group_lineages
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import Store

FILES_MAX: Final = 2_000
"""The newest directories are listed until they have this many files, so a small store is whole."""
CHAINS: Final = 2
"""A chain goes on while the next full backup is taken, so two can have the same revision."""

Anchors = Callable[[Sequence[Backup]], Iterable[int]]
"""Returns the indexes in a lineage's backups at which chains are needed too."""


def read_recent(store: Store, anchors: Anchors = lambda _backups: ()) -> Catalog:
    """Read all manifests, and list the last chains of each lineage. Raises StoreError."""
    entries: dict[str, Backup | Unusable | None] = dict.fromkeys(list_backups(store))
    files: dict[str, list[str]] = {}

    def list_chain(directory: str) -> bool:
        """List a directory once, and update its entry. Return whether it has segments."""
        if directory not in files:
            entries[directory], files[directory] = read_directory(store, directory)
        return isinstance(entry := entries[directory], Backup) and bool(entry.segments)

    files_count = 0
    for directory in reversed(entries):
        if files_count >= FILES_MAX and (backup := _read_unlisted(store, directory)):
            entries[directory] = backup
        else:
            list_chain(directory)
            files_count += len(files[directory])
    for lineage in group_lineages(catalog_of(entries.values()).backups):
        for anchor in (len(lineage.backups) - 1, *anchors(lineage.backups)):
            chains = 0
            for backup in lineage.backups[anchor::-1]:
                chains += list_chain(backup.directory)
                if chains == CHAINS:
                    break
    return replace(catalog_of(entries.values()), files=files)


def files_of(store: Store, catalog: Catalog, directory: str) -> list[str]:
    """Return a directory's files, listing it unless the catalog has them."""
    return catalog.files[directory] if directory in catalog.files else list_files(store, directory)


def _read_unlisted(store: Store, directory: str) -> Backup | None:
    """Return a backup from its manifest alone; None if it takes a listing to tell what it is."""
    with suppress(StoreError, ValueError):
        backup = read_manifest(store, directory)
        # Retention must not keep a backup without a whole snapshot in place of a good one.
        with store.open(f"{directory}/{backup.file}") as file:
            is_whole = file.seek(0, os.SEEK_END) == backup.size_bytes
        if is_whole and backup.lineage:  # format 1 has none
            return replace(backup, is_listed=False)
    return None
