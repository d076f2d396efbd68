"""The continuous backup service: scheduled full backups, incremental segments and retention.

See `recording` for recordings and chains, `catalog.lineage` for lineages, `full.twins` for twins.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from kvorum.errors import KvorumError
from kvorum.ops.backup.catalog.layout import Owner, list_backups
from kvorum.ops.backup.catalog.recent import read_recent
from kvorum.ops.backup.catalog.refusal import warn_of_refusal
from kvorum.ops.backup.catalog.timeline import utc_now
from kvorum.ops.backup.full.backup import BackupJob, StoredBackup, take_backup
from kvorum.ops.backup.full.encryption import UnencryptedError
from kvorum.ops.backup.full.endpoints import MemberEndpoints, NoMajorityError, fetch_own_cluster
from kvorum.ops.backup.full.maintenance import StoreMaintenance
from kvorum.ops.backup.full.twins import TwinError
from kvorum.ops.backup.service.capture import DivergedError
from kvorum.ops.backup.service.incremental import IncrementalOptions
from kvorum.ops.backup.service.metrics import ServiceMetrics
from kvorum.ops.backup.service.recording import Recording
from kvorum.ops.backup.service.tasks import RetryDelay
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.fanout import to_daemon_thread, wait_until_idle
from kvorum.ops.backup.stores.lock import StoreLock
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.operation.polling import race
from kvorum.rules.schedule import Schedule
from kvorum.runtime.clock import monotonic_s

POLL_S: Final = 0.1
SYNC_INTERVAL_S: Final = 15.0
"""The retry interval of store synchronization and retention."""
BUSY_S_MAX: Final = 60.0
"""How long a slow store may delay the retention of the other."""
FINISH_S_MAX: Final = 10.0
"""At shutdown, the timeout for capturing the last revisions."""
END_S_MAX: Final = 15.0
"""At shutdown, the timeout for each step that needs a store, which may hang."""
LAST_FULL_S_MAX: Final = 45.0
"""At shutdown, the timeout for a full backup of changed members, users and roles."""
STEADY_S: Final = 60.0
"""Unscheduled full backups back off to one per this many seconds."""


class Service:
    """The backup service. After it stops, `metrics.last_error` says what was not stored."""

    def __init__(
        self, job: BackupJob, schedule: Schedule, pace: IncrementalOptions, metrics: ServiceMetrics
    ) -> None:
        self._job = replace(job, report_progress=metrics.report_progress)
        self._stores, self._metrics = job.stores, metrics
        self._schedule, self._pace = schedule, pace
        self._maintenance = StoreMaintenance(self._job, keeps_locks=True)
        self._locks = list(self._maintenance.locks.values())
        self._cluster_id = ""
        self._endpoints = MemberEndpoints(job.client)
        self._directories: dict[Store, list[str]] = {}
        """The backups of each store at its last check for an encrypted one."""
        self._recording: Recording | None = None
        self._newest: StoredBackup | None = None
        self._divergence = ""
        """Why the next full backup starts a new lineage."""
        self._unscheduled = RetryDelay(STEADY_S)
        self._unpruned: set[Store] = set()
        self._has_store, self._has_new_full = asyncio.Event(), asyncio.Event()
        self._owners: set[Owner] = set()
        """The lineages to synchronize, including those from before a change of the cluster ID."""

    async def run(self, ending: asyncio.Event) -> None:
        """Take backups until `ending` is set, then store the remaining changes and return.

        Raises:
            RefusedError: another service holds a store's lock, the store is a twin's, or this
                service would end encryption.
        """
        try:
            await race(self._work(ending), self._maintain_stores(), *map(self._hold, self._locks))
            await self._with_timeout(self._retry_retention(), "")
        finally:
            await self._with_timeout(asyncio.gather(*(one.release() for one in self._locks)), "")
        for lock in self._locks:  # a store that is still down fails the sync below
            self._metrics.succeeded(f"claim {lock.store.url}")
        if self._metrics.stores_differ and self._newest is not None:
            await self._with_timeout(
                self._sync_stores(), "a store is not responding and is out of sync"
            )

    async def _hold(self, lock: StoreLock) -> None:
        """Hold a store's lock while the service runs; the store may be down at any time."""
        activity = f"claim {lock.store.url}"
        while True:
            try:
                if not self._cluster_id:
                    if lock.store is self._stores[0]:  # other clusters may share a secondary store
                        await self._endpoints.recall(lock.store)
                    self._cluster_id = f"{(await fetch_own_cluster(self._job.client)).id:x}"
                await lock.renew(self._cluster_id)
            except (KvorumError, OSError) as error:
                if isinstance(error, RefusedError) and not isinstance(error, NoMajorityError):
                    raise
                self._metrics.failed(activity, str(error))
            else:
                self._metrics.succeeded(activity)
                self._has_store.set()
            await asyncio.sleep(lock.interval_s)

    # Recording.

    async def _work(self, ending: asyncio.Event) -> None:
        self._metrics.errors.setdefault("full", "no full backup was stored yet")
        await race(self._has_store.wait(), ending.wait())
        while not ending.is_set():
            recording = self._recording = Recording(self._job, self._pace, self._metrics)
            await race(recording.run(), self._record(recording, ending))

    async def _record(self, recording: Recording, ending: asyncio.Event) -> None:
        """Supply a recording with full backups until it breaks, or the service stops."""
        await race(self._take_all(recording), ending.wait())
        if recording.broken is None and recording.chains:
            text = "the cluster did not respond, so its last changes may be missing"
            if await self._with_timeout(recording.catch_up(), text, FINISH_S_MAX):
                text = "the last changes of members, users and roles may be missing"
                work = self._metrics.attempt("fingerprint", self._store_outdated(recording))
                await self._with_timeout(work, text, LAST_FULL_S_MAX)
        if recording.broken is not None:
            self._metrics.gaps_total += self._newest is not None  # no gap before the first backup
            self._metrics.failed("full", f"{recording.broken}; a new full backup is needed")
            if isinstance(recording.broken, DivergedError):
                self._divergence = str(recording.broken)
            # The captured changes may exist nowhere else, so wait for a store that is down.
            await race(recording.flush(), ending.wait())
        if ending.is_set():
            text = "a store is down or not responding, and lacks the last changes"
            await self._with_timeout(self._finish(recording), text)

    async def _store_outdated(self, recording: Recording) -> None:
        """Take a last full backup if members, users or roles have changed since the latest."""
        if recording.chains and recording.broken is None:
            await recording.check_fingerprint()
        if recording.is_outdated and recording.broken is None:
            await self._take(recording, is_for_auth=True)

    async def _finish(self, recording: Recording) -> None:
        await recording.flush()
        if self._metrics.stores_differ:
            await self._sync_stores()
        await recording.audit()
        for activity in ("watch", "leases", "audit", "check"):  # what they missed is stored now
            self._metrics.succeeded(activity)

    async def _take_all(self, recording: Recording) -> None:
        await recording.wait_open()
        backoff = RetryDelay(STEADY_S / 2)
        is_for_auth = False
        while recording.broken is None:
            try:
                await self._take(recording, is_for_auth=is_for_auth)
            except UnencryptedError, TwinError:
                raise
            except (KvorumError, OSError) as error:
                self._metrics.failed("full", f"the full backup failed: {error}; retrying")
                with suppress(StoreError):  # the member may have ended before the first backup
                    await self._endpoints.recall(self._stores[0])
                await backoff.wait()
            else:
                backoff.reset()
                is_for_auth = await self._wait_until_due(recording)

    async def _take(self, recording: Recording, *, is_for_auth: bool) -> None:
        metrics, fingerprint = self._metrics, await recording.read_fingerprint()
        with recording.pinned():
            taken = await take_backup(
                self._job,
                new_lineage=self._divergence,
                watched_lineage=recording.lineage,
                is_for_auth=is_for_auth,
                is_store_own=self._newest is not None,
                make_room=lambda taken: self._maintenance.make_room(
                    self._stores, taken, self._in_use()
                ),
            )
            recording.attach(taken, fingerprint)
        if self._newest is None and taken.backup.gap:  # from before this run; later ones are breaks
            metrics.gaps_total += 1
        backup, self._newest = taken.backup, taken
        self._owners, self._cluster_id = self._owners | taken.owners, backup.cluster_id
        self._unpruned = set(self._stores)
        self._endpoints.learn(taken.members)
        self._has_new_full.set()
        if backup.without_quorum:
            metrics.failed("full", f"{backup.member} has no quorum, so its backup may be stale")
        else:
            self._divergence = ""
            metrics.succeeded("full")
        metrics.full_backups_total += 1
        metrics.full_revision, metrics.full_size_bytes = backup.revision, backup.size_bytes
        metrics.full_time_seconds, metrics.lineage = backup.time_ms / 1000, backup.lineage
        metrics.report_progress(f"stored {backup.directory}, revision {backup.revision}")

    async def _wait_until_due(self, recording: Recording) -> bool:
        """Wait until a full backup is due. Return whether only members, users or roles need it."""
        started_s, started = monotonic_s(), utc_now()
        due = self._schedule.next(started)
        while not (recording.broken or recording.wants_full or recording.is_outdated):
            now = utc_now()
            if now < started:  # the clock was set back
                started, due = now, self._schedule.next(now)
            self._metrics.next_full = f"{due:%Y-%m-%dT%H:%M:%SZ}"
            self._metrics.full_due_time_seconds = due.timestamp()
            if now >= due:
                return False
            await asyncio.sleep(POLL_S)
        if recording.is_outdated and recording.broken is None:
            self._metrics.report_progress(
                "members, users or roles have changed; taking a full backup"
            )
        self._metrics.full_due_time_seconds = utc_now().timestamp()
        # An unscheduled backup that comes soon after the last one backs off.
        if (left_s := started_s + STEADY_S - monotonic_s()) <= 0:
            self._unscheduled.reset()
        else:
            await race(self._unscheduled.wait(), asyncio.sleep(left_s))
        return not recording.wants_full and utc_now() < due

    # The stores.

    async def _maintain_stores(self) -> None:
        """Keep the stores in sync, and apply retention after each full backup. Never returns.

        Raises:
            UnencryptedError: another run has begun to encrypt the backups.
        """
        self._metrics.stores_differ = int(len(self._stores) > 1)
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(SYNC_INTERVAL_S):
                    await self._has_new_full.wait()
            has_new_full = self._has_new_full.is_set()
            self._has_new_full.clear()
            if self._newest is None:
                continue
            idle = await self._wait_for_stores()
            for store in idle if self._job.checks_encryption else ():
                await to_daemon_thread(self._check_encryption, store)
            if self._metrics.stores_differ or has_new_full:
                await self._sync_stores(idle)
            for store in self._unpruned.intersection(idle):
                await self._apply_retention(store, self._newest)
            for store in self._newest.stores.intersection(idle) if has_new_full else ():
                await to_daemon_thread(warn_of_refusal, store, self._metrics.report_progress)

    def _check_encryption(self, store: Store) -> None:
        """Do not wait for the next full backup: the segments until then are in plain text too."""
        with suppress(StoreError):  # the audits report that
            if (directories := list_backups(store)) != self._directories.get(store):
                catalog = read_recent(store)
                if not catalog.read_error:
                    self._job.check_encryption([catalog], int(self._cluster_id, 16))
                    if directories[-1:] == [one.directory for one in catalog.backups[-1:]]:
                        self._directories[store] = directories  # else one is being written

    async def _apply_retention(self, store: Store, taken: StoredBackup) -> None:
        # Repeat while the previous backup receives segments, or the store lacks the new one.
        is_final = self._in_use() <= {taken.backup.directory} and (
            store in taken.stores or not self._metrics.stores_differ
        )
        pruning = self._maintenance.prune(store, taken, self._in_use())
        is_done = await self._metrics.attempt(f"retention {store.url}", pruning)
        if is_done and is_final and taken is self._newest:
            self._unpruned.discard(store)

    async def _retry_retention(self) -> None:
        """Keep an outage that is over from deciding the exit code."""
        for store in self._stores:
            if f"retention {store.url}" in self._metrics.errors and self._newest is not None:
                await self._apply_retention(store, self._newest)

    async def _wait_for_stores(self) -> list[Store]:
        """Wait for the uploads that slow stores are still busy with. Return the idle stores."""
        return [
            store
            for store in self._stores
            if await to_daemon_thread(wait_until_idle, store, BUSY_S_MAX)
        ]

    async def _sync_stores(self, idle: Sequence[Store] = ()) -> None:
        metrics = self._metrics
        # A copy to a busy store would repeat its upload.
        are_idle = len(idle or await self._wait_for_stores()) == len(self._stores)
        is_synced = are_idle and await metrics.attempt("copy", self._maintenance.sync(self._owners))
        if is_synced and self._recording is not None:
            await metrics.attempt("audit", self._recording.audit())
        metrics.stores_differ = int(not is_synced)

    def _in_use(self) -> set[str]:
        """Return the directories that still receive segments, which retention must keep."""
        assert self._recording is not None
        return {chain.backup.directory for chain in self._recording.chains}

    async def _with_timeout(
        self, work: Awaitable[object], failure: str, seconds: float | None = None
    ) -> bool:
        """Return whether a shutdown step finished. A timeout records `failure`, unless it is ""."""
        try:
            async with asyncio.timeout(seconds or END_S_MAX):
                await work
        except TimeoutError:
            if failure:
                self._metrics.failed("end", failure)
        except StoreError as error:
            self._metrics.failed("end", str(error))
        else:
            return True
        return False
