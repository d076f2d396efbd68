"""One request on its way through the log, and whoever waits for its response.

A put and its answer are on the hot path, and a future costs 1 µs there: it takes a turn of the loop
for each one that waits. So a call of gRPC gives its `waiter`, and the answers of a whole batch come
in one turn. Everybody else awaits a proposal, or has a future made of it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Sequence
from typing import Any

ApplyMethod = Callable[[Any], bytes]
"""Applies a request, and returns the encoded response."""


class Proposal:
    """See the module.

    Attributes:
        method, request: `method(request)` is called when the entry is committed.
        deadline_s: when to give up, as the monotonic clock counts.
        is_over: it has been answered, or nobody waits any more.
        response, error: what came of it; `error` is None when that is the response.
        asked: for whoever sets `waiter`: what he wants to know of it then.
        waiter: called once when it is over, if it was not cancelled. Forgotten by then: it knows
            the proposal, and both would stay in memory, with all that was sent, until Python looks
            for garbage. That is after thousands of requests.
    """

    __slots__ = (
        "asked",
        "deadline_s",
        "error",
        "is_over",
        "method",
        "request",
        "response",
        "waiter",
    )

    asked: Any

    def __init__(self, method: ApplyMethod, request: Any, deadline_s: float) -> None:
        self.method = method
        self.request = request
        self.deadline_s = deadline_s
        self.is_over = False
        self.response = b""
        self.error: BaseException | None = None
        self.waiter: Callable[[Proposal], None] | None = None

    def end(self) -> None:
        """Tell of `response` or `error`, if anybody still waits."""
        if not self.is_over:
            self.is_over = True
            waiter, self.waiter = self.waiter, None
            if waiter is not None:
                waiter(self)

    def fail(self, error: BaseException) -> None:
        """Tell that there will be no response."""
        if not self.is_over:
            self.error = error
            end_all((self,))

    def cancel(self) -> None:
        """Nobody waits any more. The entry is applied all the same, if it is committed."""
        self.is_over = True
        self.waiter = None

    def future(self) -> asyncio.Future[bytes]:
        """A future of the response, which may be there. To cancel it is to cancel the proposal."""
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def settle(_: Proposal) -> None:
            if future.done():
                return
            if self.error is None:
                future.set_result(self.response)
            else:
                future.set_exception(self.error)

        if self.is_over:
            settle(self)
        else:
            self.waiter = settle
            future.add_done_callback(self._left)
        return future

    def _left(self, future: asyncio.Future[bytes]) -> None:
        if future.cancelled():
            self.cancel()

    def __await__(self) -> Generator[Any, None, bytes]:
        return self.future().__await__()


def end_all(proposals: Sequence[Proposal]) -> None:
    """Tell those who wait for these. One of them that fails does not keep it from the others."""
    for proposal in proposals:
        try:
            proposal.end()
        except Exception as error:
            told = {"message": "failed to hand over a response", "exception": error}
            asyncio.get_running_loop().call_exception_handler(told)
