"""Captures every revision of a cluster through one watch that stays open.

A watch that is in sync gets each revision as it is made, so no compaction can overtake it. After a
reconnect the watch starts at the last revision that was captured, not after it: that revision must
come again unchanged, and the next one cannot be the compaction revision, whose deletes stock before
3.5.16 drops. The client's `Watcher` reconnects silently, so the stream is read directly.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import groupby
from typing import Final

from kvorum.client import EVERYTHING_AFTER, Client
from kvorum.client.calls.methods import WATCH
from kvorum.client.calls.stream import Stream
from kvorum.client.watcher import cancel_error
from kvorum.clock import monotonic_s, unix_ms
from kvorum.errors import CompactedError, KvorumError, WireError
from kvorum.ops.backup.incremental import Spool
from kvorum.ops.backup.metrics import Figures
from kvorum.ops.backup.position import Position, read_position
from kvorum.ops.backup.sources import choose_members, names_as_corrupt
from kvorum.ops.backup.tasks import Backoff, first_of
from kvorum.ops.cluster_status import client_of, look
from kvorum.ops.errors import OperationError
from kvorum.proto.kv_pb2 import Event
from kvorum.proto.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse

SILENCE_S_MAX: Final = 15.0
"""A member that has new revisions and sends none for so long is left for another."""
POLL_S_MAX: Final = 5.0
RECONNECT_S_MAX: Final = 2.0
"""Short, because a compaction can overtake a watch that is closed."""
POLLS_MAX: Final = 10_000


class BrokenChainError(OperationError):
    """Revisions were compacted before they were captured: a new full backup is needed."""


class DivergedError(BrokenChainError):
    """The endpoints serve another history now."""


class Capture:
    """Puts contiguous revisions of one history into a spool.

    Attributes:
        first: the first revision that is captured; 0 until the watch has been opened.
        revision: the last one.
        position: the cluster's, when it was last polled and found to continue the history.
        polls: time and revision of the polls whose revision has not been stored yet.
        connections: how often the watch has been opened.
    """

    def __init__(self, client: Client, spool: Spool, poll_s: float, figures: Figures) -> None:
        self._client, self._spool, self._figures = client, spool, figures
        self._poll_s = min(poll_s, POLL_S_MAX)
        self.first = self.revision = self.connections = 0
        self.position: Position | None = None
        self.polls: deque[tuple[float, int]] = deque()
        self._poll_now = asyncio.Event()
        self._last_events: Sequence[Event] | None = None
        self._expects_joint = False
        self._heard_s = 0.0
        self._polled_ms = self._complete_ms = unix_ms()
        """When the last poll began; and the last one whose revision has been captured."""

    def poll_soon(self) -> None:
        self._poll_now.set()

    async def run(self) -> None:
        """Capture until cancelled.

        Raises:
            BrokenChainError
        """
        backoff = Backoff(RECONNECT_S_MAX)
        while True:
            connections = self.connections
            try:
                member = choose_members(await look(self._client))[0]
                async with client_of(self._client, member) as source:
                    await self._follow(source)
            except CompactedError:
                text = f"revision {self.revision + 1} was compacted before it was captured"
                raise BrokenChainError(text) from None
            except BrokenChainError:
                raise
            except KvorumError as error:
                self._figures.failed("watch", f"changes are not captured: {error}; trying again")
            if self.connections > connections:
                backoff.reset()
            await backoff.wait()

    async def _follow(self, source: Client) -> None:
        position = await self._poll(source)
        start = self.revision
        self._expects_joint = bool(self.first)
        if not self.first:
            self.revision = position.revision
            self.first = start = position.revision + 1
        create = WatchCreateRequest(
            key=b"\0", range_end=EVERYTHING_AFTER, start_revision=start, fragment=True
        )
        stream = await source.transport.open_stream(WATCH)
        try:
            await stream.send(WatchRequest(create_request=create))
            self._heard_s = monotonic_s()
            await first_of(self._read(stream, position), self._keep_polling(source))
        finally:
            stream.cancel()

    async def _read(self, stream: Stream[WatchRequest, WatchResponse], opened: Position) -> None:
        cluster_id = int(opened.cluster_id, 16)
        unfinished: list[Event] = []
        """Of a revision that goes on in the next fragment."""
        while True:
            response = await stream.receive()
            if response.canceled:
                raise cancel_error(response)
            if response.header.cluster_id != cluster_id:
                raise DivergedError("the watch reached another cluster")
            if response.created:
                self.connections += 1
                self._figures.succeeded("watch")
                self._spool.notify()
            for revision, events in groupby(response.events, lambda one: one.kv.mod_revision):
                if unfinished and unfinished[0].kv.mod_revision != revision:
                    self._add(unfinished)
                    unfinished = []
                unfinished += events
            if unfinished and not response.fragment:
                self._add(unfinished)
                unfinished = []
            if self._spool.is_full:
                self._heard_s = float("inf")  # the member is not silent; we are not listening
                await self._spool.wait_for(lambda: not self._spool.is_full)
            self._heard_s = monotonic_s()

    def _add(self, events: Sequence[Event]) -> None:
        """Take all events of one revision."""
        revision = events[0].kv.mod_revision
        if self._expects_joint:
            self._expects_joint = False
            is_again = revision == self.revision
            known = self._last_events
            if known is not None and _digest(known) != _digest(events if is_again else ()):
                raise DivergedError(f"revision {self.revision} is not the one that was captured")
            if is_again:
                return
        if revision != self.revision + 1:
            raise BrokenChainError(f"the watch went from revision {self.revision} to {revision}")
        self._note_complete()
        self._spool.add(revision, events, self._complete_ms)
        self.revision, self._last_events = revision, events

    def _note_complete(self) -> None:
        if self.position is not None and self.position.revision <= self.revision:
            self._complete_ms = self._polled_ms

    async def _keep_polling(self, source: Client) -> None:
        while True:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._poll_now.wait(), self._poll_s)
            self._poll_now.clear()
            assert self.position is not None
            if self.position.revision <= self.revision:
                self._heard_s = max(self._heard_s, monotonic_s())
            elif monotonic_s() - self._heard_s > SILENCE_S_MAX:
                raise OperationError("the member sends no events")
            try:
                await self._poll(source)
            except WireError:
                # During an election the watch is better kept: a compaction may follow at once.
                if monotonic_s() - self.position.asked_s > SILENCE_S_MAX:
                    raise

    async def _poll(self, source: Client) -> Position:
        """Ask how far the cluster is, and check that its history is still the same."""
        captured, known, asked_ms = self.revision, self.position, unix_ms()
        position = await read_position(source)
        if known is not None:
            reached = max(captured, known.revision)
            if reason := position.divergence(known.cluster_id, reached, known.raft_offset_min):
                raise DivergedError(reason)
        if names_as_corrupt(position.status, position.status.header.member_id):
            raise OperationError("CORRUPT is raised for the member")
        if self.polls and (self.polls[-1][1] == position.revision or len(self.polls) >= POLLS_MAX):
            self.polls.pop()
        self.polls.append((position.asked_s, position.revision))
        self._note_complete()
        self.position, self._polled_ms = position, asked_ms
        self._spool.notify()
        return position


def _digest(events: Sequence[Event]) -> bytes:
    """Of the puts alone: a compaction at their revision may have dropped the deletes."""
    total = sha256()
    for event in events:
        if event.type == Event.PUT:
            total.update(event.kv.SerializeToString())
    return total.digest()
