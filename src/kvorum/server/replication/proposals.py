"""A member's pending proposals: each waits until its entry is applied.

They are keyed by the entry's bytes. These contain a unique request ID, and the core returns the
same object, so a lookup costs one hash.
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
    """Return the canonical encoding of a request. Raises StatusError if peers cannot parse it."""
    try:
        return entries.canonical(request, raw)
    except DecodeError as error:
        raise malformed(str(error)) from error


def _plain_timeout(_: float) -> WireError:
    return RequestTimeoutError()


class PendingTable:
    """Pending proposals, keyed by their entry's bytes, oldest first."""

    __slots__ = ("_by_data", "failed", "pop")

    def __init__(self) -> None:
        self._by_data: dict[bytes, Proposal] = {}
        self.failed = 0
        """Proposals that were dropped or timed out, except at shutdown."""
        self.pop = self._by_data.pop

    def __len__(self) -> int:
        return len(self._by_data)

    def add(self, data: bytes, proposal: Proposal) -> None:
        self._by_data[data] = proposal

    def is_awaited(self, data: bytes) -> bool:
        """Return whether `data` still has a waiter."""
        pending = self._by_data.get(data)
        return pending is not None and not pending.is_over

    def fail(self, data: bytes, error: WireError) -> None:
        """Fail the proposal of `data`."""
        pending = self._by_data.pop(data, None)
        if pending is not None:
            pending.fail(error)

    def expire(self, now_s: float, error_of: Callable[[float], WireError] = _plain_timeout) -> None:
        """Time out proposals past their deadline. Their entries may still be applied.

        Args:
            now_s: the monotonic time.
            error_of: returns the error for a deadline.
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
        """Fail the oldest proposals up to `last`, or none if `last` is not pending."""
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
        """Replace the apply method of every pending proposal."""
        for pending in self._by_data.values():
            pending.method = change(pending.method)


class Proposals:
    """Proposes requests and completes them when they are applied.

    Attributes:
        node: the Raft node. Set once before the first proposal: the two reference each other.
        applied_index: this member's applied index. It never decreases.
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
        """Wraps the method of an anonymous proposal in the RBAC check, once auth is enabled."""
        self.on_applied: Callable[[int], None] = _nothing
        """Called with the applied index after each batch."""
        self.limit_to(options.version)

    def limit_to(self, version: Version) -> None:
        """Reject from now on the requests that members of `version` cannot apply."""
        self._version = version
        self._checked_tags = frozenset(
            entries.tag_of(field.name)
            for field in InternalRaftRequest.DESCRIPTOR.fields
            if capabilities.needed_at_most(field) > version
        )

    def next_id(self) -> int:
        """Return a request ID that is unique in the cluster."""
        return self._ids.next()

    def propose(
        self,
        tag: bytes,
        raw: bytes,
        method: ApplyMethod,
        request: Any,
        signed: bytes = b"",
    ) -> asyncio.Future[bytes]:
        """Propose a request. The Future gets the result of `method(request)` at apply.

        `signed` is the encoded auth header (`entries.signature`).

        Raises:
            RequestTooLargeError, TooManyRequestsError: nothing was proposed.
            StatusError: other members cannot parse the request, or are too old for it.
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
        """Propose a canonically encoded request, without allocating a Future.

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
        """Propose a batch of canonically encoded requests.

        Returns:
            The proposals. If empty, nothing was proposed: propose each separately.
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
        """Propose an entry that is already encoded."""
        self.node.propose(data)
        proposal = Proposal(method, request, monotonic_s() + self._timeout_s)
        self.pending.add(data, proposal)
        return proposal.future()

    def dropped(self, batch: list[bytes], error: Exception) -> None:
        """Fail the proposals that the core dropped."""
        self.pending.failed += len(batch)
        for data in batch:
            self.pending.fail(data, NoLeaderError())

    def note_term(self, term: int) -> None:
        """Handle the first applied entry of `term`.

        Entries that this member appended as the leader of an earlier term and that are still
        unapplied were overwritten. A leader that resumes after a pause accepts such proposals.
        """
        if self.node.led_term < term:
            self.pending.fail_through(self.node.led_last, TimeoutLeaderFailError())

    def applying(self, batch: list[Entry]) -> Iterator[Entry]:
        """Return an iterator over the batch, from which `applying_index` is derived."""
        self._left, self._last_index = iter(batch), batch[-1].index
        return self._left

    @property
    def applying_index(self) -> int:
        """The index of the entry being applied. Derived on demand, so puts pay nothing."""
        return self._last_index - length_hint(self._left)

    def note_applied(self, index: int) -> None:
        """Advance the applied index. Called once per batch."""
        assert index > self.applied_index, f"{index} is applied after {self.applied_index}"
        self.applied_index = index
        self.on_applied(index)


def _nothing(_: int) -> None:
    return
