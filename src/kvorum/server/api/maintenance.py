"""Handlers of the Maintenance service: status, alarms, snapshot, defragment and hashes."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from kvorum.errors import (
    Code,
    CorruptionError,
    NoLeaderError,
    RequestTimeoutError,
    StatusError,
    StoppedError,
    WireError,
)
from kvorum.proto import entries
from kvorum.proto.alarms import (
    DATABASE_DAMAGED,
    DISK_STALLED,
    QUOTA_BYTES_DEFAULT,
    alarm_name,
    damage_status,
)
from kvorum.proto.rpc_pb2 import AlarmRequest, AlarmType
from kvorum.proto.versions import VERSION_NOT_DECIDED, Version
from kvorum.server.api.authorization import Access
from kvorum.server.api.parts import MemberParts
from kvorum.server.api.rbac_policy import ALARM, SNAPSHOT
from kvorum.server.apply.alarms import alarm_text
from kvorum.server.apply.state import STORAGE_VERSION_SINCE
from kvorum.server.interfaces.clients import Response
from kvorum.server.metrics.raft_status import describe_raft
from kvorum.server.replication.wal_thread import AppendJob
from kvorum.server.snapshots.sender import SnapshotSource
from kvorum.storage.buckets import META, STORAGE_VERSION

STORAGE_FORMAT: Final = Version(3, 5)
"""The last version whose database has no storage version."""


class MaintenanceApi:
    """Implements the maintenance, status and health check interfaces."""

    def __init__(self, parts: MemberParts, access: Access) -> None:
        self._options = parts.options
        self._state = parts.state
        self._node = parts.node
        self._access = access
        self._propose = access.propose
        self._reads = parts.reads
        self._maintenance = parts.maintenance
        self._snapshots = parts.snapshots
        self._log = parts.log
        self._is_stopping, self._has_failed = parts.is_stopping, parts.has_failed

    # Alarms.

    def alarm(self, request: AlarmRequest, raw: bytes) -> Response:
        if request.action == AlarmRequest.GET:
            return asyncio.ensure_future(self._active_alarms(request))
        if request.action not in AlarmRequest.AlarmAction.values():
            text = f"etcdserver: unknown alarm action {request.action}"
            raise StatusError(Code.INVALID_ARGUMENT, text)
        if request.alarm not in AlarmType.values():
            # A stock member would crash on this entry.
            raise StatusError(Code.INVALID_ARGUMENT, f"etcdserver: unknown alarm {request.alarm}")
        return self._propose(entries.ALARM, raw, self._state.applier.alarm, request)

    async def _active_alarms(self, request: AlarmRequest) -> bytes:
        """List the alarms through the Raft log, as stock does.

        Health checks rely on that entry: in an idle cluster, nothing else shows a stalled disk.
        """
        await self._reads.wait_linearizable()  # without a quorum, no entries pile up
        await self._state.propose(entries.ALARM, AlarmRequest(action=AlarmRequest.GET))
        # Apply does not wait for the local WAL. An empty job ends after the writes before it.
        is_stored = asyncio.Event()
        self._node.disk.submit(AppendJob((), hard_state=None, must_sync=False, done=is_stored.set))
        try:
            async with asyncio.timeout(self._options.request_timeout_s):
                await is_stored.wait()
        except TimeoutError:
            raise RequestTimeoutError from None
        self._access.check(ALARM, request)
        return self._state.applier.alarm(request)

    def active_alarms(self) -> list[str]:
        kinds = {kind for _, kind in self._state.alarms.active()}
        return [alarm_name(kind) for kind in sorted(kinds)]

    # The database.

    async def snapshot(self) -> SnapshotSource:
        source = await self._snapshots.open_for_client()
        try:
            self._access.check(SNAPSHOT, request=None)  # it has the writes made while it opened
        except WireError:
            await source.close()
            raise
        return source

    def snapshot_version(self) -> str:
        return self._storage_version() if self._options.version >= STORAGE_VERSION_SINCE else ""

    async def defragment(self) -> None:
        self._log.info("starting defragment")
        try:
            await self._maintenance.defragmenter.defragment()
        except WireError as error:
            self._log.warn("failed to defragment", error=error)
            raise
        self._log.info("finished defragment")

    async def hash_database(self) -> int:
        return await self._maintenance.database_hash.get()

    async def hash_kv(self, revision: int) -> tuple[int, int, int]:
        hashed = await self._maintenance.key_hashes.at(revision)
        # The hash revision is reported since 3.6.
        hash_revision = hashed.revision if self._options.version >= STORAGE_VERSION_SINCE else 0
        return hashed.value, hashed.compact_revision, hash_revision

    async def check_read(self, *, linearizable: bool) -> None:
        """Read the index and the database for a health check. Only an error matters."""
        # An embedded member outlives its fatal error. A stopped node alone does not fail liveness:
        # an only member that has lost its files stays up, so that its data can be saved.
        if self._is_stopping() or self._has_failed():
            raise StoppedError
        if linearizable:
            if self._node.is_stopped():
                raise StoppedError
            if self._node.is_stalled:
                raise StatusError(Code.UNAVAILABLE, DISK_STALLED)
            if self._maintenance.damage.is_known and not self._node.is_only_voter():
                raise damage_status()
            await self._reads.wait_linearizable()
        self._state.store.index.count(b"\0", b"")  # all keys
        with suppress(CorruptionError):  # a damaged member must stay live, and go on voting
            self._state.backend.range(META, b"", None, limit=1)  # raises after a failed commit

    def is_serving(self) -> bool:
        stops = self._options.stop_grpc_service_on_defrag
        is_paused = stops and self._maintenance.defragmenter.is_running
        return not (is_paused or self._node.is_stopped())

    def on_serving_changed(self, listener: Callable[[], None]) -> Callable[[], None]:
        listeners = self._maintenance.defragmenter.listeners
        listeners.append(listener)
        return lambda: listeners.remove(listener)

    # The member.

    def has_leader(self) -> bool:
        return self._node.leader_id() != 0

    def is_learner(self) -> bool:
        return self._node.raw.raft.is_learner

    def raft_status(self) -> dict[str, Any]:
        return describe_raft(self._node.raw, self._state.applied.index)

    def status(self) -> dict[str, Any]:
        state, raft = self._state, self._node.raw.raft
        status: dict[str, Any] = {
            "version": str(self._options.version),
            "dbSize": state.backend.size(),
            "dbSizeInUse": state.backend.size_in_use(),
            "leader": raft.lead,
            "raftIndex": raft.log.committed,
            "raftTerm": raft.term,
            # Tools wait for this index before they rely on a member. Stock has stored its entry.
            "raftAppliedIndex": min(state.applied.index, self._node.stable_index()),
            "isLearner": raft.is_learner,
            "errors": [
                *([] if raft.lead else [NoLeaderError.text]),
                *([DISK_STALLED] if self._node.is_stalled else []),
                *([DATABASE_DAMAGED] if self._maintenance.damage.is_known else []),
                *map(alarm_text, state.alarms.active()),
            ],
        }
        if self._options.version >= STORAGE_VERSION_SINCE:
            status["storageVersion"] = self._storage_version()
            status["dbSizeQuota"] = self._options.quota_backend_bytes or QUOTA_BYTES_DEFAULT
            status["downgradeInfo"] = self._downgrade_info()
        return status

    def _downgrade_info(self) -> dict[str, Any]:
        target = self._state.cluster.downgrade_target
        name = "" if target is None else str(target)
        return {"enabled": target is not None, "targetVersion": name}

    def versions(self) -> dict[str, str]:
        version = self._state.cluster.version
        versions = {
            "etcdserver": str(self._options.version),
            "etcdcluster": VERSION_NOT_DECIDED if version is None else str(version),
        }
        if self._options.version >= STORAGE_VERSION_SINCE:
            versions["storage"] = self._storage_version() or "unknown"
        return versions

    def _storage_version(self) -> str:
        """Return the storage version, or "" while the cluster version is unset."""
        try:
            stored = self._state.backend.get(META, STORAGE_VERSION)
        except CorruptionError:
            return ""  # Status has to report the damage
        if stored is not None:
            return stored.decode()
        # Older formats store no version.
        version = self._state.cluster.version
        return "" if version is None or version < STORAGE_FORMAT else str(STORAGE_FORMAT)
