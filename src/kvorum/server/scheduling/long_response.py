"""`LongResponse`: the result of a long read, which its receiver has to release."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any, Self

from kvorum.mvcc.response_body import ResponseBody


class LongResponse:
    """An encoded response in parts. Until released, it uses the memory budget and may pin rows.

    No finalizer does that: a reference cycle would keep it until the next garbage collection, which
    may be minutes away.

    Args:
        body: the content. Its `parts` are complete unless the read was `streamed`.
        released: called once, by `release`.
        is_memory_awaited: returns whether other reads wait for memory.
        dropped: called with the reason if the member gives up sending it.
    """

    __slots__ = ("_body", "_is_memory_awaited", "_released", "_size", "dropped", "keys", "parts")

    def __init__(
        self,
        body: ResponseBody,
        released: Callable[[], None],
        is_memory_awaited: Callable[[], bool],
        dropped: Callable[[str], None],
    ) -> None:
        self.parts = body.parts
        self.keys = body.keys
        self.dropped = dropped
        self._body: ResponseBody | None = body
        self._released: Callable[[], None] | None = released
        self._is_memory_awaited = is_memory_awaited
        self._size = body.size

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[bytes]:
        """See `ResponseBody.__iter__`."""
        return iter(self._body or self.parts)

    def __bytes__(self) -> bytes:
        return b"".join(self)

    def delays_others(self) -> bool:
        """Return whether all of its bytes are still in memory, while other reads wait for some."""
        return self._body is not None and self._body.is_whole and self._is_memory_awaited()

    def release(self) -> None:
        """Give up the content. Its size and its first part, the header, stay. Idempotent."""
        released, self._released = self._released, None
        if released is not None:
            self.parts, self._body = self.parts[:1], None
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
