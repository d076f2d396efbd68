"""What follows a full backup, for `--once` and the service alike: retention and synchronization."""

from collections.abc import Collection, Iterable
from itertools import filterfalse

from kvorum.errors import KvorumError
from kvorum.ops.backup.catalog.layout import Owner
from kvorum.ops.backup.catalog.recent import read_recent
from kvorum.ops.backup.catalog.timeline import utc_now
from kvorum.ops.backup.full.backup import BackupJob, StoredBackup
from kvorum.ops.backup.full.endpoints import NoMajorityError, fetch_own_cluster
from kvorum.ops.backup.full.retention import Retention, is_abandoned, remove_expired
from kvorum.ops.backup.full.sources import corrupt_members
from kvorum.ops.backup.full.sync_stores import StoreSync
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.fanout import is_busy, to_daemon_thread
from kvorum.ops.backup.stores.lock import StoreLock
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.operation.errors import RefusedError


class StoreMaintenance:
    """Applies retention to a job's stores, and copies to each what it lacks.

    Retention needs a store's lock. The service sets `keeps_locks`, and holds them as long as it
    runs. `--once` releases each lock as soon as that store is pruned.
    """

    def __init__(self, job: BackupJob, *, keeps_locks: bool) -> None:
        self._job, self._report, self._keeps_locks = job, job.report_progress, keeps_locks
        self.locks = {store: StoreLock(store, job.stores[0], self._report) for store in job.stores}
        self._sync = StoreSync(job)
        self._is_left_to_service = False

    async def sync(self, owners: Collection[Owner]) -> None:
        """Copy these owners' backups to a store that lacks them. See `StoreSync.run` for errors."""
        await to_daemon_thread(self._sync.run, owners)

    async def prune(self, store: Store, taken: StoredBackup, in_use: Collection[str] = ()) -> bool:
        """Remove expired backups and abandoned uploads, also from a store that `taken` missed.

        Returns:
            Whether anything was removed.

        Raises:
            WireError, NoMajorityError, StoreError, CorruptionError: not everything was removed.
        """
        if self._is_left_to_service:
            return False
        try:
            if self._job.retention != Retention():
                await self.locks[store].renew(taken.backup.cluster_id)
            return await self._remove(store, taken, {taken.backup.directory, *in_use})
        except NoMajorityError:
            raise
        except RefusedError as error:
            self._report(f"retention skipped: {error.reason}, and applies its own retention")
            # If a service holds the primary store, leave the secondary one to it as well. The lock
            # there may not stop us: its scope is derived from the primary store's location, which
            # can differ between machines.
            self._is_left_to_service = store is self._job.stores[0]
            return False
        finally:
            if not self._keeps_locks:
                await self.locks[store].release()

    async def make_room(
        self, stores: Iterable[Store], taken: StoredBackup, in_use: Collection[str] = ()
    ) -> bool:
        """Prune stores that did not take a backup. Return whether that freed anything."""
        has_room = False
        for store in filterfalse(is_busy, stores):
            try:
                has_room |= await self.prune(store, taken, in_use)
            except KvorumError as error:
                self._report(f"retention failed: {error}")
        return has_room

    async def _remove(self, store: Store, taken: StoredBackup, in_use: set[str]) -> bool:
        """Prune a store, except for the directories `in_use`. Return whether anything went."""
        catalog = await to_daemon_thread(read_recent, store)
        has_aborted = await to_daemon_thread(
            self._abort_uploads, store, catalog.files, store not in taken.stores
        )
        if corrupt_members(await fetch_own_cluster(self._job.client)):
            self._report(f"retention skipped for {store.url}: the CORRUPT alarm is active")
            return has_aborted
        expired = await to_daemon_thread(
            remove_expired,
            store,
            self._job.retention,
            taken.backup,
            in_use,
            utc_now(),
            taken.owners,
            catalog,
        )
        for directory in expired:
            self._report(f"removed {directory} from {store.url}")
        return has_aborted or bool(expired)

    def _abort_uploads(self, store: Store, directories: Iterable[str], needs_room: bool) -> bool:
        has_aborted = False
        try:
            for upload in store.uploads(directories):
                if is_abandoned(upload, utc_now(), needs_room=needs_room):
                    store.abort(upload)
                    has_aborted = True
                    self._report(f"removed the abandoned upload {upload.name} from {store.url}")
        except StoreError as error:  # this takes permissions that a backup does not need
            self._report(f"warning: abandoned uploads were not cleaned up: {error}")
        return has_aborted
