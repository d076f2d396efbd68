"""Proposals of this member: each waits until its entry is applied.

They are found by the very bytes of the entry: each holds a request id that no other has, and the
bytes come back from the core as the same object, so a look-up costs one hash.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from operator import length_hint
from typing import TYPE_CHECKING, Any

from kvorum.clock import monotonic_s
from kvorum.cluster.ids import RequestIds
from kvorum.errors import (
    DecodeError,
    NoLeaderError,
    RequestTimeoutError,
    RequestTooLargeError,
    TimeoutLeaderFailError,
    WireError,
    malformed,
)
from kvorum.proto import capabilities, entries
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import Entry
from kvorum.proto.versions import Version
from kvorum.server.interfaces.proposal import ApplyMethod, Proposal
from kvorum.server.options import ServerOptions

if TYPE_CHECKING:
    import asyncio

    from kvorum.server.replication.node import Node


Propose = Callable[[bytes, bytes, ApplyMethod, Any], "asyncio.Future[bytes]"]
"""See `Proposals.propose`."""


def canonical(request: Any, raw: bytes) -> bytes:
    """As `entries.canonical`. Raises StatusError: other members could not read the request."""
    try:
        return entries.canonical(request, raw)
    except DecodeError as error:
        raise malformed(str(error)) from error


def _plain_timeout(_: float) -> WireError:
    return RequestTimeoutError()


class PendingTable:
    """Proposals by the bytes of their entries, oldest first."""

    __slots__ = ("_by_data", "failed", "pop")

    def __init__(self) -> None:
        self._by_data: dict[bytes, Proposal] = {}
        self.failed = 0
        """Proposals that were refused or given up; not those of a member that stops."""
        self.pop = self._by_data.pop

    def __len__(self) -> int:
        return len(self._by_data)

    def add(self, data: bytes, proposal: Proposal) -> None:
        self._by_data[data] = proposal

    def is_awaited(self, data: bytes) -> bool:
        """Whether anybody still waits for `data`: it has not been given up or cancelled."""
        pending = self._by_data.get(data)
        return pending is not None and not pending.is_over

    def fail(self, data: bytes, error: WireError) -> None:
        """Tell the one who waits for `data` that it will not come."""
        pending = self._by_data.pop(data, None)
        if pending is not None:
            pending.fail(error)

    def expire(self, now_s: float, error_of: Callable[[float], WireError] = _plain_timeout) -> None:
        """Give up what has waited past its deadline: it may be applied yet, or never.

        Args:
            now_s: the time, as deadlines count it.
            error_of: what to tell about a deadline.
        """
        expired = []
        for data, pending in self._by_data.items():
            if pending.deadline_s > now_s:
                break
            expired.append((data, pending.deadline_s))
        self.failed += len(expired)
        for data, deadline_s in expired:
            self.fail(data, error_of(deadline_s))

    def fail_through(self, last: bytes, error: WireError) -> None:
        """Give up the oldest proposals, up to `last`; none if that is not here any more."""
        if last not in self._by_data:
            return
        lost = []
        for data in self._by_data:
            lost.append(data)
            if data == last:
                break
        self.failed += len(lost)
        for data in lost:
            self.fail(data, error)

    def fail_all(self, error: WireError) -> None:
        for data in list(self._by_data):
            self.fail(data, error)

    def change_methods(self, change: Callable[[ApplyMethod], ApplyMethod]) -> None:
        """Apply what waits now in another way."""
        for pending in self._by_data.values():
            pending.method = change(pending.method)


class Proposals:
    """Proposes requests, and answers them when they are applied.

    Attributes:
        node: takes the entries. Set once, before the first proposal: each needs the other.
        applied_index: how far the log has been applied here. It only grows.
    """

    def __init__(self, options: ServerOptions, ids: RequestIds, applied_index: int) -> None:
        self.node: Node
        self.applied_index = applied_index
        self.pending = PendingTable()
        self._size_max = options.max_request_bytes
        self._timeout_s = options.request_timeout_s
        self._ids = ids
        self._left: Iterator[Entry] = iter(())
        self._last_index = applied_index
        self.judged: Callable[[ApplyMethod], ApplyMethod] | None = None
        """Makes the method of a proposal that nobody has signed, once authentication is enabled."""
        self.on_applied: Callable[[int], None] = _nothing
        """Told how far the log has been applied, after each batch."""
        self.limit_to(options.version)

    def limit_to(self, version: Version) -> None:
        """From now on, refuse requests that members of `version` could not apply."""
        self._version = version
        self._checked_tags = frozenset(
            entries.tag_of(field.name)
            for field in InternalRaftRequest.DESCRIPTOR.fields
            if capabilities.needed_at_most(field) > version
        )

    def next_id(self) -> int:
        """An id that no other request of the cluster has."""
        return self._ids.next()

    def propose(
        self,
        tag: bytes,
        raw: bytes,
        method: ApplyMethod,
        request: Any,
        signed: bytes = b"",
    ) -> asyncio.Future[bytes]:
        """Propose a request; the future gets what `method(request)` returns when it is applied.

        `signed` says who asked, see `entries.signature`.

        Raises:
            RequestTooLargeError, TooManyRequestsError: nothing was proposed.
            StatusError: other members could not read the request, or are too old for it.
        """
        return self.ask_canonical(tag, canonical(request, raw), method, request, signed).future()

    def ask_canonical(
        self,
        tag: bytes,
        raw: bytes,
        method: ApplyMethod,
        request: Any,
        signed: bytes = b"",
        original: bytes = b"",
    ) -> Proposal:
        """As `propose`, for the hot path: of bytes that are as `canonical` gives them.

        If `raw` is an envelope, the size limit applies to the `original` request inside it.
        """
        request_id = self._ids.next()
        data = entries.encode(tag, raw, request_id, signed)
        if len(data) > self._size_max and (
            not original or len(entries.encode(tag, original, request_id, signed)) > self._size_max
        ):
            raise RequestTooLargeError
        if tag in self._checked_tags:
            capabilities.needed_by(entries.decode(data)).require(self._version)
        if self.judged is not None and not signed:
            method = self.judged(method)
        self.node.propose(data)
        proposal = Proposal(method, request, monotonic_s() + self._timeout_s)
        self.pending.add(data, proposal)
        return proposal

    def ask_all(
        self,
        tag: bytes,
        raws: Sequence[bytes],
        method: ApplyMethod,
        parse: Callable[[bytes], Any],
    ) -> list[Proposal]:
        """As `ask_canonical`, of many that came together.

        Returns:
            None of them: nothing was proposed, each is to be asked by itself.
        """
        node, next_id, add = self.node, self._ids.next, self.pending.add
        batch = [entries.encode(tag, raw, next_id()) for raw in raws]
        if (
            self.judged is not None
            or max(map(len, batch)) > self._size_max
            or not node.propose_all(batch)
        ):
            return []
        deadline_s = monotonic_s() + self._timeout_s
        proposals = [Proposal(method, parse(raw), deadline_s) for raw in raws]
        for data, proposal in zip(batch, proposals, strict=True):
            add(data, proposal)
        return proposals

    def propose_data(self, data: bytes, method: ApplyMethod, request: Any) -> asyncio.Future[bytes]:
        """As `propose`, of an entry that is encoded already."""
        self.node.propose(data)
        proposal = Proposal(method, request, monotonic_s() + self._timeout_s)
        self.pending.add(data, proposal)
        return proposal.future()

    def dropped(self, batch: list[bytes], error: Exception) -> None:
        """The core refused these entries."""
        self.pending.failed += len(batch)
        for data in batch:
            self.pending.fail(data, NoLeaderError())

    def note_term(self, term: int) -> None:
        """The first entry of `term` has been applied.

        What this member put into the log as the leader of an earlier term, and has not been applied
        by now, was overwritten. A member that was paused takes such proposals when it goes on.
        """
        if self.node.led_term < term:
            self.pending.fail_through(self.node.led_last, TimeoutLeaderFailError())

    def applying(self, batch: list[Entry]) -> Iterator[Entry]:
        """The entries of a batch, for apply to go through."""
        self._left, self._last_index = iter(batch), batch[-1].index
        return self._left

    @property
    def applying_index(self) -> int:
        """Of the entry that is being applied. Counted from the end: a put pays nothing for it."""
        return self._last_index - length_hint(self._left)

    def note_applied(self, index: int) -> None:
        """The log has been applied up to `index`. Called once for each batch."""
        assert index > self.applied_index, f"{index} is applied after {self.applied_index}"
        self.applied_index = index
        self.on_applied(index)


def _nothing(_: int) -> None:
    return
