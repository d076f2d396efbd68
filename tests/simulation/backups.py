"""`snapshot save`: a client that may be slow reads a member's database, and checks it."""

from __future__ import annotations

import asyncio
from hashlib import sha256
from typing import TYPE_CHECKING, Any

from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.rpc.services import snapshot
from kvorum.storage.files import open_database

if TYPE_CHECKING:
    from tests.simulation.client import Call
    from tests.simulation.cluster import Simulation

FRAME_HEAD_BYTES = 5


class _Stream:
    def __init__(self, pause_s: float) -> None:
        self.blobs: list[bytes] = []
        self._pause_s = pause_s

    async def send(self, frame: bytes, _: int) -> None:
        self.blobs.append(rpc.SnapshotResponse.FromString(frame[FRAME_HEAD_BYTES:]).blob)
        await asyncio.sleep(self._pause_s)


async def save(sim: Simulation, call: Call, api: Any, pause_s: float) -> bytes:
    """Serve the RPC on the member's event loop. A complete stream must be a state of the model."""
    stream, check = _Stream(pause_s), sim.kernel.check
    await snapshot._send_all(api, stream, call.machine.log)
    *chunks, digest = stream.blobs
    data = b"".join(chunks)
    check(sha256(data).digest() == digest, "backup", lambda: f"{call.machine}: wrong SHA-256")
    path = sim.directory / "backup"
    path.write_bytes(data)
    with open_database(path) as database:
        index = int.from_bytes(database.get(b"meta", b"consistent_index"), "big")
        leases = {int.from_bytes(key, "big") for key, _ in _rows(database, b"lease")}
        keys = {}
        for _, value in _rows(database, b"key"):
            kv = KeyValue.FromString(value)
            keys[kv.key] = kv
    expected = sim.oracle.states[index]
    found = {key: kv for key, kv in keys.items() if kv.version}, leases  # a tombstone has none
    wanted = sim.oracle.model.keys[expected.revision], expected.leases
    check(found == wanted, "backup", lambda: f"{call.machine} at {index}: {found}, not {wanted}")
    check(index >= call.applied_index, "backup", lambda: f"{call.machine}: it ends at {index}")
    return b""


def _rows(database: Any, bucket: bytes) -> list[tuple[bytes, bytes]]:
    return [row for rows in database.rows(bucket) for row in rows]
