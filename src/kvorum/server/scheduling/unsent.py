"""The memory of finished long reads, until their clients have taken them.

A response keeps its bytes while there is room, so that a fast client's list is read once. Beyond
that, the responses that have waited longest keep only their row keys (`mvcc.response_body`). They
are no longer *whole*, and each receiver needs a buffer. A *payer* is who is charged for a receiver.
"""

from collections import Counter, OrderedDict
from collections.abc import Hashable, Sequence
from math import inf

from kvorum.mvcc.long_reads import STEP_BYTES
from kvorum.mvcc.response_body import ResponseBody


def _buffer_bytes(body: ResponseBody) -> int:
    """Estimate what each receiver's stream holds of the parts that are read again for it."""
    return STEP_BYTES + body.part_bytes_max


class _Shared:
    """A body and the payers of its receivers. Equal reads have one body."""

    __slots__ = ("body", "payers", "receivers", "shares")

    def __init__(self, body: ResponseBody, payers: Sequence[Hashable]) -> None:
        self.body = body
        self.payers = Counter(payers)
        self.receivers = self.shares = len(payers)
        """`shares` stays fixed, so that a receiver is refunded what it was charged."""

    def is_worth_dropping(self) -> bool:
        added_bytes = self.receivers * _buffer_bytes(self.body) if self.body.is_whole else 0
        return self.body.droppable_bytes > added_bytes


class UnsentResponses:
    """Counts the memory of responses, and drops their values while it is `bytes_max` or more.

    Attributes:
        held_bytes: the memory of all.
        bytes_by_payer: each receiver pays for its share, and only until it has taken the response.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._shared: dict[ResponseBody, _Shared] = {}
        self._droppable: OrderedDict[_Shared, None] = OrderedDict()
        """Oldest first."""
        self.held_bytes = 0
        self.bytes_by_payer: Counter[Hashable] = Counter()

    def receivers_max(self, body: ResponseBody, payer: Hashable) -> float:
        """Return how many receivers of a body have room in `bytes_max` of one payer; at least 1."""
        if body.is_whole:
            return inf  # they share its bytes
        return 1 + max(0, self._bytes_max - self.bytes_by_payer[payer]) // _buffer_bytes(body)

    def add(self, body: ResponseBody, payers: Sequence[Hashable]) -> None:
        """Take over a body, with a payer for each of its receivers."""
        shared = self._shared[body] = _Shared(body, payers)
        self._charge_all(shared, 1)
        self._make_room(shared)

    def release(self, body: ResponseBody, payer: Hashable) -> None:
        """Remove one receiver. The last one closes the body."""
        shared = self._shared[body]
        self._charge(shared, payer, -1)  # refunds one receiver
        shared.payers[payer] -= 1
        shared.receivers -= 1
        if shared.receivers:
            self._make_room(shared)
            return
        self.held_bytes -= body.held_bytes
        self._droppable.pop(shared, None)
        del self._shared[body]
        body.close()

    def _make_room(self, changed: _Shared) -> None:
        if changed.is_worth_dropping():
            self._droppable[changed] = None
        while self._droppable and self.held_bytes >= self._bytes_max:
            oldest, _ = self._droppable.popitem(last=False)
            if oldest.body.can_drop_values():
                self._charge_all(oldest, -1)
                oldest.body.drop_values()
                self._charge_all(oldest, 1)

    def _charge_all(self, shared: _Shared, sign: int) -> None:
        """Charge (`sign` 1) or refund (-1) a body and all of its receivers."""
        self.held_bytes += sign * shared.body.held_bytes
        for payer, receivers in shared.payers.items():
            self._charge(shared, payer, sign * receivers)

    def _charge(self, shared: _Shared, payer: Hashable, receivers: int) -> None:
        """Charge for some receivers of one payer; a negative number refunds."""
        buffer_bytes = 0 if shared.body.is_whole else _buffer_bytes(shared.body)
        share_bytes = shared.body.held_bytes // shared.shares
        self.held_bytes += receivers * buffer_bytes
        self.bytes_by_payer[payer] += receivers * (share_bytes + buffer_bytes)
        if not self.bytes_by_payer[payer]:
            del self.bytes_by_payer[payer]
