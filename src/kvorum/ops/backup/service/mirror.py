"""A local copy of a chain (a full backup and its segments), so that checks download it once."""

import shutil
from pathlib import Path
from typing import Final

from kvorum.files.presence import path_exists
from kvorum.ops.backup.catalog.fetch import download
from kvorum.ops.backup.catalog.layout import Backup
from kvorum.ops.backup.stores.errors import PART, translate_store_errors
from kvorum.ops.backup.stores.store import DirectoryStore, Store
from kvorum.runtime.clock import monotonic_s

REREAD_S: Final = 24 * 3600.0
"""How often a stored file is read again, to find corruption that came later."""


class ChainMirror:
    """The files of one chain, packed as they were read from a store."""

    def __init__(self, directory: Path) -> None:
        self.store = DirectoryStore(directory)
        self._chain = ""
        self._checked: dict[tuple[Store, str], tuple[float, int]] = {}
        """When each store's copy of a file was read, and its `_version` then."""

    def update(self, store: Store, backup: Backup) -> None:
        """Checksum a store's files that are due, and keep those that the mirror lacks.

        Raises:
            StoreError, CorruptionError, OSError
        """
        if backup.directory != self._chain:
            shutil.rmtree(self.store.directory, ignore_errors=True)
            self._chain, self._checked = backup.directory, {}
        (self.store.directory / backup.directory).mkdir(parents=True, exist_ok=True)
        for name, sha256 in backup.checksums.items():
            path, version = self.store.directory / name, _version(store, name)
            checked_s, known = self._checked.get((store, name), (0.0, None))
            if not path_exists(path):
                part = path.with_name(path.name + PART)
                with part.open("wb") as target:
                    download(store, name, sha256, target)
                part.rename(path)
            elif version != known or monotonic_s() - checked_s >= REREAD_S:
                download(store, name, sha256, target=None)
            else:
                continue
            self._checked[store, name] = monotonic_s(), version


def _version(store: Store, name: str) -> int:
    """Return a number that changes when a local file is written. Asking a remote store costs."""
    if not isinstance(store, DirectoryStore):
        return 0
    with translate_store_errors(store.url, f"read {name}"):
        return (store.directory / name).stat().st_ctime_ns
