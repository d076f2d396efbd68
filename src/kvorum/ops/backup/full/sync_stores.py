"""Synchronization of the primary and secondary backup stores.

Either may be shared with other clusters, so only the lineages of this one are copied. A lineage is
the backups of one history (`catalog.lineage`), and an `Owner` names one with its cluster ID.
"""

from collections.abc import Collection, Iterator
from functools import cache
from itertools import permutations
from pathlib import Path
from tempfile import NamedTemporaryFile

from kvorum.errors import CorruptionError, KvorumError
from kvorum.ops.backup.catalog.codec import ENCRYPTED
from kvorum.ops.backup.catalog.fetch import download
from kvorum.ops.backup.catalog.layout import (
    CLOCK_STEP,
    REFUTED,
    Backup,
    Catalog,
    Owner,
    parse_segments,
    removed_through,
)
from kvorum.ops.backup.catalog.lineage import Lineage, group_lineages
from kvorum.ops.backup.catalog.recent import files_of, read_recent
from kvorum.ops.backup.catalog.timeline import utc_now
from kvorum.ops.backup.full.backup import BackupJob
from kvorum.ops.backup.full.retention import expired_in_lineage, retention_time
from kvorum.ops.backup.stores.errors import MANIFEST, StoreError
from kvorum.ops.backup.stores.store import Store, put_verified
from kvorum.ops.operation.output import pluralize


class StoreSync:
    """Copies the files that one store has and another lacks.

    It never copies a corrupt file, a backup that retention has removed or would remove, or an
    unencrypted one if the job encrypts. An old backup that both have is not listed again.
    """

    def __init__(self, job: BackupJob) -> None:
        self._job, self._stores, self._report_progress = job, job.stores, job.report_progress
        self._skipped: set[tuple[Store, str]] = set()
        """The corrupt and the unencrypted files that have been reported."""
        self._unsynced: set[str] = set()
        """The directories that were recent at any run since the last one that succeeded."""

    def run(self, owners: Collection[Owner]) -> None:
        """Synchronize the lineages in `owners`.

        Raises:
            StoreError: a store failed; the files copied so far stay.
            CorruptionError: a file was newly found corrupt; all others were copied.
        """
        if len(self._stores) == 1:
            return
        catalogs, backups = (
            {store: read_recent(store) for store in self._stores},
            dict[str, Backup](),
        )
        for catalog in catalogs.values():
            self._unsynced.update(catalog.files)
            for backup in catalog.backups:
                known = backups.get(backup.directory, backup)
                if backup.owner in owners and backup.newest >= known.newest:
                    backups[backup.directory] = backup
        now = retention_time(backups.values(), utc_now())
        lineages = group_lineages(sorted(backups.values(), key=lambda backup: backup.order))
        errors: list[KvorumError] = []
        for store, catalog in catalogs.items():
            errors += self._newly_damaged(store, catalog, owners, backups)
        for source, target in permutations(self._stores, 2):
            try:
                for lineage in lineages:
                    expired = expired_in_lineage(lineage, self._job.retention, now)
                    for backup, had in self._candidates(
                        target, catalogs[target], lineage, {*expired}
                    ):
                        offered = files_of(source, catalogs[source], backup.directory)
                        errors += self._copy_backup(source, target, backup, offered, had)
            except StoreError as error:  # a full store can still be the source
                errors.append(error)
        if errors:
            raise errors[0]
        self._unsynced.clear()

    def _newly_damaged(
        self, store: Store, catalog: Catalog, owners: Collection[Owner], intact: Collection[str]
    ) -> Iterator[CorruptionError]:
        """Yield an error for each backup that cannot be copied, because its size is wrong."""
        for entry in catalog.unusable:
            is_needed = entry.damaged and entry.damaged.owner in owners
            is_new = (store, entry.directory) not in self._skipped
            if is_needed and is_new and entry.directory not in intact:
                self._skipped.add((store, entry.directory))
                path = f"{store.url}/{entry.directory}"
                yield CorruptionError(path, None, entry.reason, "delete that directory")

    def _candidates(
        self, target: Store, catalog: Catalog, lineage: Lineage, expired: Collection[str]
    ) -> Iterator[tuple[Backup, list[str]]]:
        """Yield the backups of which `target` may lack files, each with those that it has."""
        present = catalog.directories

        def files(directory: str) -> list[str]:
            return files_of(target, catalog, directory) if directory in present else []

        removed_in = cache(lambda directory: removed_through(files(directory)))

        def was_removed(backup: Backup) -> bool:
            later = (one for one in reversed(lineage.backups) if one.order >= backup.order)
            return any(removed_in(one.directory) >= backup.order for one in later)

        for backup in lineage.backups:
            if backup.directory in self._unsynced or backup.directory not in present:
                had = files(backup.directory)
                if MANIFEST in had or not (backup.directory in expired or was_removed(backup)):
                    yield backup, had

    def _copy_backup(
        self, source: Store, target: Store, backup: Backup, offered: list[str], had: list[str]
    ) -> list[CorruptionError]:
        """Copy the source's files (`offered`) that are not among the target's (`had`)."""
        if MANIFEST not in had and not (MANIFEST in offered and backup.file in offered):
            return []
        checksums = {backup.file: backup.sha256}
        checksums |= {name: "" for name in offered if name.startswith((REFUTED, CLOCK_STEP))}
        checksums |= {segment.name: segment.sha256 for segment in parse_segments(offered)}
        checksums[MANIFEST] = ""  # last, because it commits the backup
        missing = [file for file in checksums if file in offered and file not in had]
        if self._job.packer.encrypts and not backup.file.endswith(ENCRYPTED):
            if missing and (source, backup.directory) not in self._skipped:
                self._skipped.add((source, backup.directory))
                self._report_progress(
                    f"{backup.directory} is not encrypted, so it is not copied to {target.url}"
                )
            return []
        if MANIFEST in missing and backup.file in had:
            missing.insert(0, backup.file)  # its writer may have died before it had read it back
        errors, copied = [], 0
        try:
            for file in missing:
                name = f"{backup.directory}/{file}"
                try:
                    if (source, name) not in self._skipped:
                        self._copy(source, target, name, checksums[file])
                        copied += 1
                        continue
                except CorruptionError as error:
                    self._skipped.add((source, name))
                    errors.append(error)
                if file == backup.file:
                    break  # the rest is useless without the snapshot
        finally:
            if copied:
                self._report_progress(
                    f"copied {pluralize(copied, 'file')} of {backup.directory} from {source.url} "
                    f"to {target.url}"
                )
        return errors

    def _copy(self, source: Store, target: Store, name: str, sha256: str) -> None:
        with NamedTemporaryFile(dir=self._job.work_dir) as temp_file:
            download(source, name, sha256, temp_file)  # type: ignore[arg-type]
            temp_file.flush()
            put_verified(target, name, Path(temp_file.name))
