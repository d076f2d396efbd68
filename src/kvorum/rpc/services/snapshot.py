"""etcdserverpb.Maintenance.Snapshot: the database in chunks, then its SHA-256.

Chunks keep the size in which they leave the pipe (`kvorum.server.snapshots.sender`, at most 128
KiB); stock etcd's are 32 KiB. Responses are encoded by hand, without protobuf. Reading pauses while
more than `UNSENT_BYTES_MAX` are unsent.

Source: etcd server/etcdserver/api/v3rpc, Maintenance.Snapshot; observed on stock 3.4.23 and 3.5.1:
no header, `remaining_bytes` is what follows the message, the last message is the checksum.
"""

from time import monotonic
from typing import Final

from kvorum.errors import WireError
from kvorum.logs.logger import Logger
from kvorum.proto.rpc_pb2 import SnapshotRequest
from kvorum.proto.wire import delimited, varint
from kvorum.rpc.grpc.calls import Call, CallHandler
from kvorum.rpc.services.streamed import ServerStreamingCall
from kvorum.server.interfaces.clients import SnapshotReading, SnapshotServer

UNSENT_BYTES_MAX: Final = 128 * 1024
_REMAINING_TAG: Final = b"\x10"
_BLOB_TAG: Final = b"\x1a"
_VERSION_TAG: Final = b"\x22"


def stream_snapshot(server: SnapshotServer, call: Call, log: Logger) -> CallHandler:
    async def handler(_: SnapshotRequest, to: ServerStreamingCall) -> None:
        try:
            await _send_all(server, to, log)
        except WireError as error:
            log.warn("failed to send a database snapshot to client", error=error)
            raise

    return ServerStreamingCall(call, handler, log)


async def _send_all(server: SnapshotServer, to: ServerStreamingCall, log: Logger) -> None:
    started_s = monotonic()
    source = await server.snapshot()
    try:
        size_bytes = source.size_bytes
        log.info("sending database snapshot to client", total_bytes=size_bytes)
        await _send(source, server.snapshot_version().encode(), to)
    finally:
        await source.close()
    log.info(
        "successfully sent database snapshot to client",
        total_bytes=size_bytes,
        took=f"{monotonic() - started_s:.3f}s",
    )


async def _send(source: SnapshotReading, version: bytes, to: ServerStreamingCall) -> None:
    left = source.size_bytes
    end = delimited(_VERSION_TAG, version) if version else b""  # the last field of each message
    while chunk := await source.read():
        left -= len(chunk)
        await to.send(_frame(left, chunk, end), UNSENT_BYTES_MAX)
    await to.send(_frame(left=0, blob=source.digest, end=end), UNSENT_BYTES_MAX)


def _frame(left: int, blob: bytes, end: bytes) -> bytes:
    """Encode a SnapshotResponse after gRPC's prefix, with a single copy: 20 µs for 128 KiB."""
    remaining = _REMAINING_TAG + varint(left) if left else b""
    head = remaining + _BLOB_TAG + varint(len(blob))
    size = len(head) + len(blob) + len(end)
    return b"\0%b%b%b%b" % (size.to_bytes(4, "big"), head, blob, end)
