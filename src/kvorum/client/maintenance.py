"""The Maintenance API: status, alarms, defragmentation, snapshots and downgrades."""

from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import Final

from kvorum.client.calls.call import DEFAULT, Service, Timeout
from kvorum.client.calls.methods import (
    ALARM,
    ALARM_GET,
    BUSIEST,
    DEFRAGMENT,
    DOWNGRADE,
    HASH_KV,
    MOVE_LEADER,
    SNAPSHOT,
    STATUS,
)
from kvorum.client.errors import ConnectionLostError
from kvorum.errors import Code, StatusError
from kvorum.proto.insight_pb2 import BusiestRequest, BusiestResponse
from kvorum.proto.rpc_pb2 import (
    NONE,
    AlarmRequest,
    AlarmResponse,
    AlarmType,
    DefragmentRequest,
    DefragmentResponse,
    DowngradeRequest,
    DowngradeResponse,
    HashKVRequest,
    HashKVResponse,
    MoveLeaderRequest,
    MoveLeaderResponse,
    SnapshotRequest,
    StatusRequest,
    StatusResponse,
)

BUSIEST_S_MORE: Final = 10.0
"""Added to the sampling time for the request timeout, since a busy member responds late."""


@dataclass(slots=True)
class SnapshotPart:
    """One chunk of a snapshot. The concatenated blobs are the snapshot file."""

    blob: bytes
    remaining_bytes: int
    """Database bytes still to come. Excludes the SHA-256 that follows the database."""
    version: str
    """Storage version. Empty for members before 3.6."""


class Maintenance(Service):
    """Maintenance operations, available as `Client.maintenance`.

    Where a method takes `endpoint`, it selects the member. With `None` the client picks one.
    """

    __slots__ = ()

    async def status(
        self, endpoint: str | None = None, *, timeout_s: Timeout = DEFAULT
    ) -> StatusResponse:
        """Return a member's version, database size, leader and Raft position."""
        return await self._call(STATUS, StatusRequest(), timeout_s, endpoint)

    async def hash_kv(
        self, endpoint: str | None = None, *, revision: int = 0, timeout_s: Timeout = DEFAULT
    ) -> HashKVResponse:
        """Return the hash of a member's KV history up to `revision` (0 for the current revision).

        All members must report the same hash.

        Raises:
            CompactedError: The revision has been compacted.
            FutureRevisionError: The member has not reached the revision.
        """
        return await self._call(HASH_KV, HashKVRequest(revision=revision), timeout_s, endpoint)

    async def alarms(
        self, endpoint: str | None = None, *, timeout_s: Timeout = DEFAULT
    ) -> AlarmResponse:
        """Return the cluster's active alarms."""
        request = AlarmRequest(action=AlarmRequest.GET)
        return await self._call(ALARM_GET, request, timeout_s, endpoint)

    async def disarm(
        self, member_id: int = 0, alarm: AlarmType = NONE, *, timeout_s: Timeout = DEFAULT
    ) -> AlarmResponse:
        """Disarm one alarm of a member, or all active alarms if called without arguments.

        Returns:
            The alarms that were disarmed. Without arguments, the response has no header.
        """
        if member_id or alarm != NONE:
            request = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=member_id, alarm=alarm)
            return await self._call(ALARM, request, timeout_s)
        disarmed = AlarmResponse()
        for active in (await self.alarms(timeout_s=timeout_s)).alarms:
            response = await self.disarm(active.memberID, active.alarm, timeout_s=timeout_s)
            disarmed.alarms.extend(response.alarms)
        return disarmed

    async def defragment(
        self, endpoint: str | None = None, *, timeout_s: Timeout = DEFAULT
    ) -> DefragmentResponse:
        """Defragment a member's database to release free space. This can take a long time."""
        return await self._call(DEFRAGMENT, DefragmentRequest(), timeout_s, endpoint)

    async def busiest(
        self, seconds: float, prefix: bytes = b"", endpoint: str | None = None, *, limit: int = 100
    ) -> BusiestResponse:
        """Sample a Kvorum member's traffic and return the top keys, prefixes and clients.

        Raises:
            StatusError: With code UNIMPLEMENTED, if the member is stock etcd.
        """
        request = BusiestRequest(milliseconds=round(seconds * 1000), prefix=prefix, limit=limit)
        return await self._call(BUSIEST, request, seconds + BUSIEST_S_MORE, endpoint)

    async def move_leader(
        self, target_id: int, endpoint: str | None = None, *, timeout_s: Timeout = DEFAULT
    ) -> MoveLeaderResponse:
        """Transfer leadership to the member `target_id`.

        Raises:
            NotLeaderError: The request was not sent to the leader.
            BadLeaderTransfereeError: The target is not a voting member.
        """
        request = MoveLeaderRequest(targetID=target_id)
        return await self._call(MOVE_LEADER, request, timeout_s, endpoint)

    async def downgrade_validate(
        self, version: str, *, timeout_s: Timeout = DEFAULT
    ) -> DowngradeResponse:
        """Check whether the cluster can be downgraded to `version` (`X.Y`).

        Raises:
            WrongDowngradeVersionError: The version is malformed.
            InvalidDowngradeTargetError: The cluster cannot be downgraded to that version.
            DowngradeInProgressError: A downgrade is already in progress.
        """
        request = DowngradeRequest(action=DowngradeRequest.VALIDATE, version=version)
        return await self._call(DOWNGRADE, request, timeout_s)

    async def downgrade_enable(
        self, version: str, *, timeout_s: Timeout = DEFAULT
    ) -> DowngradeResponse:
        """Start a downgrade to `version` (`X.Y`). Raises the errors of `downgrade_validate`."""
        request = DowngradeRequest(action=DowngradeRequest.ENABLE, version=version)
        return await self._call(DOWNGRADE, request, timeout_s)

    async def downgrade_cancel(self, *, timeout_s: Timeout = DEFAULT) -> DowngradeResponse:
        """Cancel the downgrade in progress.

        Raises:
            NoInflightDowngradeError: There is none. Newer members do not report this.
        """
        request = DowngradeRequest(action=DowngradeRequest.CANCEL)
        return await self._call(DOWNGRADE, request, timeout_s)

    async def snapshot(
        self, endpoint: str | None = None, *, timeout_s: float | None = None
    ) -> AsyncGenerator[SnapshotPart]:
        """Stream a snapshot: a member's database followed by its SHA-256.

        The client checks that no chunk is missing, but does not verify the SHA-256. To stop early,
        close the iterator (`contextlib.aclosing`).

        Source: docs/facts/disk.md, "Backup files".

        Args:
            endpoint: The member to read from. Defaults to the current endpoint.
            timeout_s: Timeout for the whole transfer. With `None`, only reaching a member is
                limited, by `ClientOptions.timeout_s`.

        Raises:
            DeadlineExceededError: Timed out (`ConnectDeadlineError` if while connecting).
            ConnectionLostError: The member or the connection failed. Discard the data received.
            WireError: The member rejected the request.
        """
        stream, response = await self._transport.server_stream(
            SNAPSHOT, SnapshotRequest(), timeout_s=timeout_s, endpoint=endpoint
        )
        try:
            expected: int | None = None
            while response is not None:
                # `remaining_bytes` does not count the trailing checksum.
                size_bytes = len(response.blob) if expected else 0
                if expected is not None and size_bytes + response.remaining_bytes != expected:
                    raise StatusError(Code.DATA_LOSS, "chunks of the snapshot are missing")
                expected = response.remaining_bytes
                yield SnapshotPart(response.blob, response.remaining_bytes, response.version)
                response = await stream.next()
            if expected:
                raise ConnectionLostError(
                    f"the member ended the snapshot {expected} bytes too early",
                    stream.endpoint.text,
                )
        finally:
            stream.cancel()
