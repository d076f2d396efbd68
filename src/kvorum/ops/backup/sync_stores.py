"""Synchronization of the primary and secondary backup stores."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations
from pathlib import Path
from tempfile import NamedTemporaryFile

from kvorum.errors import CorruptionError
from kvorum.ops.backup.catalog import (
    CLOCK_STEP,
    REFUTED,
    group_by_backup,
    parse_segments,
    read_catalog,
)
from kvorum.ops.backup.errors import MANIFEST
from kvorum.ops.backup.fanout import put_verified
from kvorum.ops.backup.fetch import download
from kvorum.ops.backup.store import Store


def sync_stores(stores: Sequence[Store], work_dir: Path, damaged: set[str]) -> None:
    """Copy the files that one store has and another lacks. A corrupt file is never copied.

    Args:
        stores: one or more stores.
        work_dir: a directory with disk space for one file.
        damaged: the files known to be corrupt; newly found ones are added.

    Raises:
        StoreError: a store failed; the files copied so far stay.
        CorruptionError: a file was newly found corrupt; all others were copied.
    """
    errors = [
        error
        for source, target in permutations(stores, 2)
        for error in _copy_missing(source, target, work_dir, damaged)
    ]
    if errors:
        raise errors[0]


def _copy_missing(
    source: Store, target: Store, work_dir: Path, damaged: set[str]
) -> list[CorruptionError]:
    existing, errors = group_by_backup(target.names()), []
    for directory, files in group_by_backup(source.names()).items():
        missing = set(files).difference(existing.get(directory, ()))
        if not missing:
            continue
        checksums = {name: "" for name in files if name.startswith((REFUTED, CLOCK_STEP))}
        checksums |= {segment.name: segment.sha256 for segment in parse_segments(files)}
        for backup in read_catalog(source, (f"{directory}/{file}" for file in files)).backups:
            # The manifest comes last, because it commits the backup.
            checksums = {backup.file: backup.sha256, **checksums, MANIFEST: ""}
        if MANIFEST not in checksums and MANIFEST not in existing.get(directory, ()):
            continue
        for file in (name for name in checksums if name in missing):
            name = f"{directory}/{file}"
            try:
                if f"{source.url}/{name}" not in damaged:
                    _copy(source, target, name, checksums[file], work_dir)
                    continue
            except CorruptionError as error:
                damaged.add(f"{source.url}/{name}")
                errors.append(error)
            if not parse_segments([file]):
                break  # the rest is useless without the snapshot
    return errors


def _copy(source: Store, target: Store, name: str, sha256: str, work_dir: Path) -> None:
    with NamedTemporaryFile(dir=work_dir) as temp_file:
        download(source, name, sha256, temp_file)  # type: ignore[arg-type]
        temp_file.flush()
        put_verified(target, name, Path(temp_file.name))
