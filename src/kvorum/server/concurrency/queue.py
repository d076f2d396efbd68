"""The wait queue of a lock or election: its keys, ordered by create revision.

    turn = queues.wait(prefix, key, create_revision)
    is_first = await turn

A queue has one watch for any number of waiters, and keeps the order in memory. An event costs O(1),
where stock scans all keys for the next older one.

A key's owner may arrive before the watch has delivered its put. `_seen` is the revision up to which
all events were delivered; keys created after it are still to come, even if they were deleted since.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Sequence
from functools import partial
from typing import final

from kvorum.errors import WireError
from kvorum.proto.kv_pb2 import Event
from kvorum.proto.rpc_pb2 import (
    RangeRequest,
    RangeResponse,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from kvorum.server.concurrency.interface import ConcurrencyClient, local_range, prefix_end
from kvorum.server.scheduling.long_reads import await_response
from kvorum.server.scheduling.time_budget import next_turn
lazy from kvorum.server.interfaces.clients import ReadResponse, WatchHandle

Turn = asyncio.Future[bool]
"""True when no older key is left; False if the key itself was deleted. Cancel it to give up."""


@final
class Queues:
    """A member's wait queues. Each exists while it has waiters.

    They read as the member, because all callers share them. `Sessions` authorizes each waiter.
    """

    def __init__(self, server: ConcurrencyClient) -> None:
        self._server = server
        self._by_prefix: dict[bytes, Queue] = {}
        self._ended: WireError | None = None

    def end(self, error: WireError) -> None:
        """Fail all current and future waiters with `error`."""
        self._ended = error
        for queue in self._by_prefix.values():
            queue.fail(error)

    def wait(self, prefix: bytes, key: bytes, created: int) -> Turn:
        """Wait for the turn of a key whose create revision is `created`.

        Raises:
            WireError: the keys cannot be read, or `end` was called.
        """
        if self._ended is not None:
            raise self._ended
        queue = self._by_prefix.get(prefix)
        if queue is None:
            queue = Queue(self._server, prefix)
            self._by_prefix[prefix] = queue
        turn = queue.wait(key, created)
        turn.add_done_callback(partial(self._left, prefix, queue, key))
        return turn

    def __len__(self) -> int:
        return len(self._by_prefix)

    def _left(self, prefix: bytes, queue: Queue, key: bytes, turn: Turn) -> None:
        queue.leave(key, turn)
        if queue.is_empty and self._by_prefix.get(prefix) is queue:
            del self._by_prefix[prefix]
            queue.close()


@final
class Queue:
    """The waiters of one lock or election. It is the sink of its own watch."""

    def __init__(self, server: ConcurrencyClient, prefix: bytes) -> None:
        self._server = server
        self._prefix = prefix
        self._loop = asyncio.get_running_loop()
        self._created: OrderedDict[bytes, int] = OrderedDict()
        """The create revision of each existing key, oldest first."""
        self._turns: dict[bytes, dict[Turn, int]] = {}
        """The waiters of each key, with the create revision that they expect."""
        self._seen = 0
        self._error: Exception | None = None
        self._stream: WatchHandle | None = None
        self._loading: asyncio.Task[None] | None = None
        """Reads the keys if they are too many to read inline."""
        self._read()

    @property
    def is_empty(self) -> bool:
        return not self._turns

    def wait(self, key: bytes, created: int) -> Turn:
        if self._error is not None:
            raise self._error
        turn: Turn = self._loop.create_future()
        if created <= self._seen and self._created.get(key) != created:  # deleted already
            turn.set_result(False)
            return turn
        self._turns.setdefault(key, {})[turn] = created
        self._settle()
        if self._stream is None and self._loading is None and not turn.done():
            self._watch()
        return turn

    def leave(self, key: bytes, turn: Turn) -> None:
        turns = self._turns.get(key)
        if turns is not None:
            turns.pop(turn, None)
            if not turns:
                del self._turns[key]

    def fail(self, error: Exception) -> None:
        for turns in self._turns.values():
            for turn in turns:
                if not turn.done():
                    turn.set_exception(error)

    def close(self) -> None:
        if self._loading is not None:
            self._loading.cancel()
            self._loading = None
        if self._stream is not None:
            self._stream.close()
            self._stream = None

    def send(self, message: bytes) -> bool:
        """Update the queue from a watch response. Always returns True: no backpressure."""
        response = WatchResponse.FromString(message)
        if response.canceled:
            # The watch was compacted. Restart later: a sink must not reenter the hub.
            self._loop.call_soon(self._begin_again)
            return True
        for event in response.events:
            kv = event.kv
            self._seen = max(self._seen, kv.mod_revision)
            if event.type == Event.DELETE:
                self._created.pop(kv.key, None)
                self._lose(kv.key, kv.mod_revision)
            elif kv.create_revision == kv.mod_revision:
                self._created[kv.key] = kv.create_revision
        self._settle()
        return True

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        return self.send(b"".join(parts))

    def _read(self) -> None:
        self._created, self._seen = OrderedDict(), 0  # no turn is decided meanwhile
        response = local_range(
            self._server,
            key=self._prefix,
            range_end=prefix_end(self._prefix),
            keys_only=True,
            sort_target=RangeRequest.CREATE,
            sort_order=RangeRequest.ASCEND,
        )
        if isinstance(response, bytes):
            self._seen = _add_keys(self._created, response)
        else:
            self._loading = self._loop.create_task(self._load(response))

    async def _load(self, response: ReadResponse) -> None:
        created: OrderedDict[bytes, int] = OrderedDict()
        revision = 0
        try:
            result = await await_response(response)
            if isinstance(result, bytes):
                revision = _add_keys(created, result)
            else:
                with result:
                    for part in result.parts:
                        revision = max(revision, _add_keys(created, part))
                        await next_turn()
        except Exception as error:
            self._fail_for_good(error)
            return
        self._created, self._seen, self._loading = created, revision, None
        self._resume()

    def _watch(self) -> None:
        self._stream = self._server.new_watch_stream(self)
        create = WatchCreateRequest(
            key=self._prefix, range_end=prefix_end(self._prefix), start_revision=self._seen + 1
        )
        self._stream.handle(WatchRequest(create_request=create))

    def _begin_again(self) -> None:
        if self._stream is None:
            return  # closed meanwhile
        self.close()
        try:
            self._read()
        except WireError as error:
            self._fail_for_good(error)
            return
        if self._loading is None:
            self._resume()

    def _fail_for_good(self, error: Exception) -> None:
        """Fail the waiters, and those that arrive before the last of them has left."""
        self._error = error
        self.fail(error)

    def _resume(self) -> None:
        """Decide the turns from the keys that were read, and watch from that revision."""
        for key, turns in self._turns.items():
            current = self._created.get(key)
            for turn, created in turns.items():
                if created <= self._seen and created != current:
                    _resolve(turn, False)
        self._settle()
        self._watch()

    def _settle(self) -> None:
        """Wake the waiters of the oldest key."""
        oldest = 0
        for key, created in self._created.items():
            if oldest and created != oldest:  # one transaction may have created several
                break
            oldest = created
            for turn, expected in self._turns.get(key, {}).items():
                if expected == created:
                    _resolve(turn, True)

    def _lose(self, key: bytes, revision: int) -> None:
        """Tell the waiters of a key that was deleted at `revision`, but not of a later one."""
        for turn, created in self._turns.get(key, {}).items():
            if created < revision:
                _resolve(turn, False)


def _add_keys(created: OrderedDict[bytes, int], encoded: bytes) -> int:
    """Add the keys of a range response or of one chunk. Returns its revision, or 0."""
    response = RangeResponse.FromString(encoded)
    created.update((kv.key, kv.create_revision) for kv in response.kvs)
    return response.header.revision


def _resolve(turn: Turn, value: bool) -> None:
    if not turn.done():
        turn.set_result(value)  # True: its key is the oldest; False: its key was deleted
