"""`snapshot save`: a client that may be slow reads a member's database, and checks it."""

from hashlib import sha256
from typing import Any

from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.storage.files import open_database
lazy from tests.simulation.clients.client import Call
lazy from tests.simulation.cluster import Simulation


def check(sim: Simulation, call: Call, messages: list[rpc.SnapshotResponse]) -> None:
    """A complete stream must be a state of the model."""
    check = sim.kernel.check
    *chunks, digest = (one.blob for one in messages)
    data = b"".join(chunks)
    check(sha256(data).digest() == digest, "backup", lambda: f"{call.machine}: wrong SHA-256")
    path = sim.directory / "backup"
    path.write_bytes(data)
    with open_database(path) as database:
        index = int.from_bytes(database.get(b"meta", b"consistent_index"), "big")
        leases = {int.from_bytes(key, "big", signed=True) for key, _ in _rows(database, b"lease")}
        keys = {}
        for _, value in _rows(database, b"key"):
            kv = KeyValue.FromString(value)
            keys[kv.key] = kv
    expected = sim.oracle.states[index]
    found = {key: kv for key, kv in keys.items() if kv.version}, leases  # a tombstone has none
    wanted = sim.oracle.model.keys[expected.revision], expected.leases
    check(found == wanted, "backup", lambda: f"{call.machine} at {index}: {found}, not {wanted}")
    check(index >= call.applied_index, "backup", lambda: f"{call.machine}: it ends at {index}")


def _rows(database: Any, bucket: bytes) -> list[tuple[bytes, bytes]]:
    return [row for rows in database.rows(bucket) for row in rows]
