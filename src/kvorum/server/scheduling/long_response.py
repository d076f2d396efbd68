"""`LongResponse`: the result of a long read, which its receiver has to release."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Any, Self

from kvorum.mvcc.long_reads import Unread


class LongResponse:
    """An encoded response in parts. It holds memory of the budget, and maybe a pin, until released.

    No finalizer does that: a reference cycle would keep it until the next garbage collection, which
    a member in a steady state may never run.

    Args:
        parts: the encoded response.
        keys: the number of keys in it.
        released: called once, by `release`.
        delays_others: returns whether other reads or a compaction wait for its release.
        unread: the rows before the last part that a streamed range has not kept.
        dropped: called with the reason if the member gives up sending it.
    """

    __slots__ = ("_released", "_size", "_unread", "delays_others", "dropped", "keys", "parts")

    def __init__(
        self,
        parts: list[bytes],
        keys: int,
        released: Callable[[], None],
        delays_others: Callable[[], bool],
        unread: Unread | None = None,
        dropped: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.parts = parts
        self.keys = keys
        self.delays_others = delays_others
        self.dropped = dropped
        self._released: Callable[[], None] | None = released
        self._unread = unread
        self._size = sum(map(len, parts)) + (unread.size if unread else 0)

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[bytes]:
        parts, unread = self.parts, self._unread
        yield from parts[:-1]
        yield from unread or ()
        yield from parts[-1:]

    def __bytes__(self) -> bytes:
        return b"".join(self)

    def release(self) -> None:
        """Give up the content. Its size and its first part, the header, stay. Idempotent."""
        released, self._released = self._released, None
        if released is not None:
            self.parts, self._unread = self.parts[:1], None
            released()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


def abandon(future: asyncio.Future[Any]) -> None:
    """Cancel a pending response, or release it if it has arrived."""
    if future.cancel() or future.cancelled() or future.exception() is not None:
        return
    if isinstance(response := future.result(), LongResponse):
        response.release()
