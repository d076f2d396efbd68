"""A real store with a watch hub, and clients that record their responses."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from kvorum.mvcc.store import Store
from kvorum.mvcc.watch.hub import WatchHub
from kvorum.mvcc.watch.interfaces import WatchLimits
from kvorum.proto.rpc_pb2 import (
    ResponseHeader,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from kvorum.storage.backend import Backend
from tests.support.mvcc.leases import LeaseBook

TO_LAST_KEY = b"\0"


def header_of(revision: int) -> bytes:
    header = ResponseHeader(cluster_id=7, member_id=8, revision=revision, raft_term=2)
    return WatchResponse(header=header).SerializeToString()


class Member:
    """A store and its hub. The write methods return the new revision."""

    def __init__(self, backend: Backend, limits: WatchLimits | None, **options: Any) -> None:
        self.store = Store(backend, LeaseBook())
        self.wakes = 0
        self.now_s = 0.0
        self.hub = WatchHub(
            self.store,
            header=header_of,
            limits=limits,
            wake=self._count_wake,
            clock=lambda: self.now_s,
            **options,
        )
        self.store.on_events = self.hub.notify

    def _count_wake(self) -> None:
        self.wakes += 1

    def put(self, key: bytes, value: bytes = b"v") -> int:
        return self.txn([(key, value)])

    def delete(self, key: bytes, end: bytes | None = None) -> int:
        return self.txn([(key, end, "delete")])

    def txn(self, operations: list[tuple[Any, ...]]) -> int:
        """`(key, value)` puts; `(key, end, "delete")` deletes."""
        writer = self.store.begin()
        for operation in operations:
            if operation[-1] == "delete":
                writer.delete_range(operation[0], operation[1])
            else:
                writer.put(operation[0], operation[1])
        writer.end()
        return self.store.revision

    def compact(self, revision: int) -> None:
        self.store.compact(revision)
        while self.store.step_compaction():
            pass

    def catch_up(self, rounds_max: int = 1_000) -> int:
        """Run sync rounds until all watchers are synced. Returns their number."""
        for count in range(1, rounds_max + 1):
            if not self.hub.sync_round():
                return count
        raise AssertionError("the hub does not come to rest")

    def client(self, capacity: int | None = None, connection: object = None) -> Client:
        """Open a stream, by default on a connection of its own."""
        return Client(self.hub, capacity, connection or object())

    def watch(self, key: bytes, end: bytes = b"", **fields: Any) -> Client:
        """Open a stream with one watcher."""
        client = self.client()
        client.create(key, end, **fields)
        return client


@contextmanager
def member(limits: WatchLimits | None = None, **options: Any) -> Iterator[Member]:
    with (
        TemporaryDirectory() as folder,
        Backend.open(Path(folder) / "db", fsync=False) as backend,
    ):
        yield Member(backend, limits, **options)


class Client:
    """A stream and its sink, which is full after `capacity` responses; None: never."""

    def __init__(self, hub: WatchHub, capacity: int | None, connection: object) -> None:
        self.responses: list[WatchResponse] = []
        self.messages: list[bytes] = []
        self.part_sizes: list[int] = []
        self.capacity = capacity
        self.stream = hub.new_stream(self, client=connection)

    def send(self, message: bytes) -> bool:
        self.messages.append(message)
        self.responses.append(WatchResponse.FromString(message))
        if self.capacity is None:
            return True
        self.capacity -= 1
        return self.capacity > 0

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        for part in parts:
            WatchResponse.FromString(bytes(part))  # whole fields
        self.part_sizes += map(len, parts)
        return self.send(b"".join(parts))

    def create(self, key: bytes, end: bytes = b"", **fields: Any) -> None:
        request = WatchCreateRequest(key=key, range_end=end, **fields)
        self.stream.handle(WatchRequest(create_request=request))

    def cancel(self, watch_id: int) -> None:
        self.stream.handle(WatchRequest(cancel_request=WatchCancelRequest(watch_id=watch_id)))

    def request_progress(self) -> None:
        self.stream.handle(WatchRequest(progress_request=WatchProgressRequest()))

    def drain(self, capacity: int | None = None) -> None:
        """Make the sink writable again, with a new capacity."""
        self.capacity = capacity
        self.stream.writable()

    def take(self) -> list[WatchResponse]:
        """The responses since the last call."""
        taken, self.responses = self.responses, []
        return taken

    def take_texts(self) -> list[str]:
        return [text(response) for response in self.take()]


def text(response: WatchResponse) -> str:
    """A response in short: `3: created at 7`, `0: +a@5 -b@6 at 6`."""
    parts = [f"{response.watch_id}:"]
    if response.created:
        parts.append("created")
    if response.canceled:
        parts.append("canceled")
    if response.compact_revision:
        parts.append(f"compacted {response.compact_revision}")
    if response.cancel_reason:
        parts.append(f"({response.cancel_reason})")
    if response.fragment:
        parts.append("fragment")
    for event in response.events:
        prev = f"<{event.prev_kv.value.decode()}" if event.HasField("prev_kv") else ""
        kv = event.kv
        parts.append(f"{'-' if event.type else '+'}{kv.key.decode()}@{kv.mod_revision}{prev}")
    return " ".join([*parts, f"at {response.header.revision}"])
