"""Reading a range through windows that each hold few keys.

Whatever the limit, stock etcd walks over all keys of a requested range to count them, at any
revision, and holds the lock of its index meanwhile. Writes wait for that lock. An empty range costs
nothing, so a reader widens its window until it finds keys, and narrows it when it finds many.

Windows only decide the cost. They adjoin and cover the range, so a wrong guess omits no key.

Source: server/storage/mvcc/index.go of 3.6, `Revisions`.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from math import ceil, log2
from operator import attrgetter
from typing import NamedTuple

from kvorum.errors import Code, WireError, status_of
from kvorum.proto.ranges import EVERYTHING_AFTER
from kvorum.proto.rpc_pb2 import RangeResponse

PAGE_KEYS = 20
"""Any value may have 1.5 MiB, and stock etcd needs a few times a response's size to send it."""
LARGE_PAGE_KEYS = 200
SMALL_VALUE_BYTES = 16_000
"""A large page follows one that averages at most this. No request can limit a page's bytes."""
SLACK = 4
"""Keys are uneven, so windows aim at this many times fewer keys than they may hold."""
SPANS_MAX = 20_000
CROWDED_MAX = 200
SPAN_KEY_BYTES_MAX = 1024
EMPTY_WINDOWS = 48
"""Windows grow fourfold. After this many empty ones in a row, the factor is squared."""
GAP_WINDOWS = 3
"""After this many empty windows, they grow by a whole byte where a wrong guess costs little."""
_TOO_MUCH = (Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED)

Range = tuple[bytes, bytes]
"""A key and its `range_end`; see `kvorum.proto.ranges`."""
Get = Callable[..., Awaitable[RangeResponse]]
"""`KV.get`, with all options but `limit` bound."""
Turn = Callable[[], AbstractAsyncContextManager[object]]
"""Held during all requests for one page, so that other readers need not repeat its probes."""


def is_in_range(key: bytes, keys: Range) -> bool:
    first, end = keys
    if not end:
        return key == first
    return key >= first and (end == EVERYTHING_AFTER or key < end)


def end_order(end: bytes) -> tuple[bool, bytes]:
    """Return the sort key of a `range_end`."""
    return end == EVERYTHING_AFTER, end


class _Span(NamedTuple):
    start: bytes
    end: bytes
    keys: int


_START = attrgetter("start")


class Shape:
    """The spans of a keyspace that held at most `window_keys` keys when they were last read."""

    def __init__(self, window_keys: int) -> None:
        self.window_keys = window_keys
        self._spans: list[_Span] = []  # disjoint, in order
        self._crowded: deque[_Span] = deque(maxlen=CROWDED_MAX)
        """The latest windows that held more."""

    @property
    def is_empty(self) -> bool:
        return not self._spans

    def locate(self, key: bytes) -> tuple[bool, bytes]:
        """Return whether a key is in a span, and where that span, or the unknown part, ends."""
        spans, at = self._spans, bisect_right(self._spans, key, key=_START)
        if at and is_in_range(key, spans[at - 1][:2]):
            return True, spans[at - 1].end
        return False, spans[at].start if at < len(spans) else EVERYTHING_AFTER

    def pop_remainder(self, key: bytes) -> _Span | None:
        """Return a crowded window around `key` that has few keys left, after those in its spans."""
        spans = self._spans
        for window in self._crowded:
            if is_in_range(key, window[:2]):
                low, high = (bisect_left(spans, one, key=_START) for one in (window.start, key))
                if window.keys - sum(span.keys for span in spans[low:high]) <= self.window_keys:
                    self._crowded.remove(window)
                    return window
        return None

    def is_bounded(self, key: bytes, scale: int) -> bool:
        """Return whether a window lies within one that held at most `SLACK` times too many keys."""
        return any(
            window.keys <= SLACK * self.window_keys
            and is_in_range(key, window[:2])
            and end_order(_advance(key, scale)) < end_order(window.end)
            for window in self._crowded
        )

    def learn(self, start: bytes, end: bytes, page: RangeResponse) -> None:
        """Take note of the response to a range request."""
        spans = self._spans
        low = high = bisect_right(spans, start, key=_START)
        if self.locate(start)[0]:
            low -= 1
            if page.count <= spans[low].keys and end_order(end) <= end_order(spans[low].end):
                return
        high = len(spans) if end == EVERYTHING_AFTER else bisect_left(spans, end, high, key=_START)
        del spans[low:high]
        new = _Span(start, end, page.count)
        if page.count > self.window_keys:
            if max(len(start), len(end)) <= SPAN_KEY_BYTES_MAX:
                self._crowded.append(new)
            new = _Span(start, page.kvs[-1].key + b"\0", len(page.kvs))
        if max(len(new.start), len(new.end)) > SPAN_KEY_BYTES_MAX:
            return
        spans.insert(low, new)
        for at in (low + 1, low):
            if 0 < at < len(spans):
                left, right = spans[at - 1 : at + 1]
                keys = left.keys + right.keys
                if left.end == right.start and keys <= self.window_keys // SLACK:
                    spans[at - 1 : at + 1] = [_Span(left.start, right.end, keys)]
        if len(spans) > SPANS_MAX:
            spans.clear()


class Pager:
    """Reads a range in pages.

    A window is the rest of a known span, or else has the width 2 ** -scale, with keys read as
    fractions in base 256. With an empty `shape`, the first window is the whole range.
    """

    def __init__(self, get: Get, keys: Range, shape: Shape, turn: Turn = nullcontext) -> None:
        self._get, self._shape, self._turn = get, shape, turn
        self._keys = keys[0], keys[1] or keys[0] + b"\0"
        self._next: bytes | None = keys[0]
        self._after_window: bytes | None = None
        self._scale = 0 if shape.is_empty else 8 * len(keys[0])
        self._probed = self._skipped = b""
        self._is_crowded = False

    def skip_to(self, key: bytes) -> None:
        """Omit the keys before `key`, expecting the next ones about as far as the last skip."""
        if self._next is not None and key > self._next:
            self._next, self._scale = key, 8 * len(key)
            if self._skipped:
                self._scale = min(self._scale, _scale_between(self._skipped, key) + 2)
            self._skipped = key

    async def next_page(self, limit: int) -> RangeResponse | None:
        """Return the next page, which has at least one key; None after the last."""
        if self._next is None or not is_in_range(self._next, self._keys):
            return None
        async with self._turn():
            return await self._find_page(limit)

    async def _find_page(self, limit: int) -> RangeResponse | None:
        empty_windows = 0
        while (start := self._next) is not None and is_in_range(start, self._keys):
            is_known, end = self._shape.locate(start)
            end = min(end, self._keys[1], key=end_order)
            if not is_known and (window := self._shape.pop_remainder(start)):
                end = min(end, window.end, key=end_order)
            elif not is_known:
                end = self._probed = min(end, _advance(start, self._scale), key=end_order)
            page = await self._get(start, end, limit=limit)
            self._shape.learn(start, end, page)
            self._after_window = None if end == EVERYTHING_AFTER else end
            self._next = page.kvs[-1].key + b"\0" if page.more else self._after_window
            if page.kvs:
                self._rescale(page, is_probe=not is_known, is_new=end != self._probed)
                return page
            if is_known:
                continue
            shorter_scale = (self._scale - 1) // 8 * 8
            if empty_windows >= GAP_WINDOWS and self._shape.is_bounded(start, shorter_scale):
                self._scale = shorter_scale
            # A window that only completed a shorter prefix is no reason for a wider one.
            elif len(start) <= len(end):
                step = 2 << empty_windows // EMPTY_WINDOWS
                self._scale -= step if step > 2 else min(step, (self._scale - 1) % 8 + 1)
                empty_windows += 1
        return None

    def _rescale(self, page: RangeResponse, *, is_probe: bool, is_new: bool) -> None:
        """Size the next window by a page. `is_probe`: its window was not a known span."""
        most, was_crowded = self._shape.window_keys, self._is_crowded
        self._is_crowded = page.count > most
        # If a narrower window is crowded too, the keys share a prefix, which only they can show.
        if is_probe and page.count <= (most if was_crowded else SLACK * most):
            self._scale += max(-2, ceil(log2(SLACK * page.count / most)))
        elif is_new or self._is_crowded:
            # The page may begin with stragglers; its end is nearer to what follows.
            middle = page.kvs[(len(page.kvs) - 1) // 2]
            self._scale = _scale_between(middle.key, page.kvs[-1].key)

    async def count(self, limit: int) -> int:
        """Count the remaining keys. This leaves the whole range in the shape."""
        total = 0
        while page := await self.next_page(limit):
            if self._is_crowded:
                total += len(page.kvs)
            else:
                total, self._next = total + page.count, self._after_window
        return total

    async def pages(self, *, may_grow: bool) -> AsyncGenerator[RangeResponse]:
        """Yield the remaining pages. With `may_grow`, they are large while the values are small."""
        limit = PAGE_KEYS
        while True:
            try:
                page = await self.next_page(limit)
            except WireError as error:
                # A large page may be too much for a slow link, or for one message.
                if limit == PAGE_KEYS or status_of(error) not in _TOO_MUCH:
                    raise
                limit, may_grow = PAGE_KEYS, False
                continue
            if page is None:
                return
            is_small = page.ByteSize() <= SMALL_VALUE_BYTES * len(page.kvs)
            limit = LARGE_PAGE_KEYS if may_grow and is_small else PAGE_KEYS
            yield page


def _scale_between(first: bytes, second: bytes) -> int:
    """Return the scale (see `Pager`) of a window about as wide as from `first` to `second`."""
    size = max(len(first), len(second))
    low, high = (int.from_bytes(key.ljust(size, b"\0")) for key in (first, second))
    return 8 * size - (high - low).bit_length()


def _advance(key: bytes, scale: int) -> bytes:
    """Return a `range_end` after `key`, at most 2 ** -scale away."""
    size = max(0, -(-scale // 8))
    end = int.from_bytes(key[:size].ljust(size, b"\0")) + (1 << (8 * size - max(0, scale)))
    return EVERYTHING_AFTER if end >> 8 * size else end.to_bytes(size)
