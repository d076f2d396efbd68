"""Gives each of several stores what the others have."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations
from pathlib import Path
from tempfile import NamedTemporaryFile

from kvorum.errors import CorruptionError
from kvorum.ops.backup.catalog import REFUTED, folders_of, read_catalog, segments_of
from kvorum.ops.backup.errors import MANIFEST
from kvorum.ops.backup.fanout import put_proved
from kvorum.ops.backup.fetch import download
from kvorum.ops.backup.store import Store


def level(stores: Sequence[Store], workplace: Path, damaged: set[str]) -> None:
    """Copy what one store has and another lacks. A damaged file is never copied.

    Args:
        stores: one or more.
        workplace: has room for one file.
        damaged: the files that were found damaged before; gets those found now.

    Raises:
        StoreError: what was copied stays.
        CorruptionError: a file is newly found damaged; all others were copied.
    """
    errors = [
        error
        for source, target in permutations(stores, 2)
        for error in _copy_missing(source, target, workplace, damaged)
    ]
    if errors:
        raise errors[0]


def _copy_missing(
    source: Store, target: Store, workplace: Path, damaged: set[str]
) -> list[CorruptionError]:
    there, errors = folders_of(target.names()), []
    for folder, files in folders_of(source.names()).items():
        missing = set(files).difference(there.get(folder, ()))
        if not missing:
            continue
        checksums = {name: "" for name in files if name.startswith(REFUTED)}
        checksums |= {one.name: one.sha256 for one in segments_of(files)}
        for backup in read_catalog(source, (f"{folder}/{file}" for file in files)).backups:
            # The manifest comes last: with it, the backup exists.
            checksums = {backup.file: backup.sha256, **checksums, MANIFEST: ""}
        if MANIFEST not in checksums and MANIFEST not in there.get(folder, ()):
            continue
        for file in (one for one in checksums if one in missing):
            name = f"{folder}/{file}"
            try:
                if f"{source.url}/{name}" not in damaged:
                    _copy(source, target, name, checksums[file], workplace)
                    continue
            except CorruptionError as error:
                damaged.add(f"{source.url}/{name}")
                errors.append(error)
            if not segments_of([file]):
                break  # nothing is of use without the snapshot
    return errors


def _copy(source: Store, target: Store, name: str, sha256: str, workplace: Path) -> None:
    with NamedTemporaryFile(dir=workplace) as carried:
        download(source, name, sha256, carried)  # type: ignore[arg-type]
        carried.flush()
        put_proved(target, name, Path(carried.name))
