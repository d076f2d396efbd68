"""etcdserverpb.Maintenance: status, alarms, hashes, defragmentation and snapshots."""

from typing import Protocol

from kvorum.logs.logger import Logger
from kvorum.proto.rpc_pb2 import (
    AlarmRequest,
    DefragmentRequest,
    DowngradeRequest,
    DowngradeResponse,
    HashKVRequest,
    HashKVResponse,
    HashRequest,
    HashResponse,
    MoveLeaderRequest,
    SnapshotRequest,
    StatusRequest,
    StatusResponse,
)
from kvorum.rpc.grpc.routing import StreamMethods, UnaryMethods
from kvorum.rpc.services.snapshot import stream_snapshot
from kvorum.server.interfaces.clients import (
    LeadershipServer,
    MaintenanceServer,
    Response,
    SnapshotServer,
    StatusSource,
)


class MaintenanceBackend(StatusSource, LeadershipServer, MaintenanceServer, Protocol):
    """The interfaces that the Maintenance service needs."""


def methods(server: MaintenanceBackend) -> UnaryMethods:
    def status(_request: StatusRequest, _raw_request: bytes) -> bytes:
        return server.header() + StatusResponse(**server.status()).SerializeToString()

    async def hash_kv(request: HashKVRequest, _raw_request: bytes) -> bytes:
        value, compact_revision, hashed = await server.hash_kv(request.revision)
        response = HashKVResponse(
            hash=value, compact_revision=compact_revision, hash_revision=hashed
        )
        return server.header() + response.SerializeToString()

    def alarm(request: AlarmRequest, raw: bytes) -> Response:
        return server.alarm(request, raw)

    async def move_leader(request: MoveLeaderRequest, _raw_request: bytes) -> bytes:
        await server.move_leader(request.targetID)
        return b""  # stock leaves the header out

    async def defragment(_request: DefragmentRequest, _raw_request: bytes) -> bytes:
        await server.defragment()
        return b""  # as above

    async def hash_database(_request: HashRequest, _raw_request: bytes) -> bytes:
        response = HashResponse(hash=await server.hash_database())
        return server.header() + response.SerializeToString()

    async def downgrade(request: DowngradeRequest, _raw_request: bytes) -> bytes:
        version = await server.downgrade(request)
        return server.header() + DowngradeResponse(version=version).SerializeToString()

    return {
        "/etcdserverpb.Maintenance/Alarm": (AlarmRequest, alarm),
        "/etcdserverpb.Maintenance/Defragment": (DefragmentRequest, defragment),
        "/etcdserverpb.Maintenance/Hash": (HashRequest, hash_database),
        "/etcdserverpb.Maintenance/Status": (StatusRequest, status),
        "/etcdserverpb.Maintenance/HashKV": (HashKVRequest, hash_kv),
        "/etcdserverpb.Maintenance/Downgrade": (DowngradeRequest, downgrade),
        "/etcdserverpb.Maintenance/MoveLeader": (MoveLeaderRequest, move_leader),
    }


def streams(server: SnapshotServer, log: Logger) -> StreamMethods:
    return {
        "/etcdserverpb.Maintenance/Snapshot": (
            SnapshotRequest,
            lambda call: stream_snapshot(server, call, log),
        )
    }
