"""`Proposal`: a request proposed to Raft, and the waiter for its response.

A Future costs 1 µs and one event loop iteration per waiter, which is too much for a put. So a gRPC
call sets `waiter`, and a whole batch is completed in one iteration. Other callers await the
proposal, or convert it to a Future.
"""

import asyncio
from collections.abc import Callable, Generator, Sequence
from math import inf
from typing import Any

ApplyMethod = Callable[[Any], bytes]
"""Applies a request and returns the encoded response."""


class Proposal:
    """A pending write.

    Attributes:
        method, request: `method(request)` is called when the entry is committed.
        deadline_s: the monotonic time at which it times out.
        caller_deadline_s: the client's deadline if that is earlier, else infinite.
        term: the Raft term in which it left the proposal queue; 0 until then.
        is_done: it has completed or was cancelled.
        response, error: the result; `response` is valid if `error` is None.
        waiter: called once on completion, unless cancelled. It is cleared first: it references the
            proposal, and the cycle would keep the request in memory until the next garbage
            collection, thousands of requests later.
    """

    __slots__ = (
        "caller_deadline_s",
        "deadline_s",
        "error",
        "is_done",
        "method",
        "request",
        "response",
        "term",
        "waiter",
    )

    def __init__(self, method: ApplyMethod, request: Any, deadline_s: float) -> None:
        self.method = method
        self.request = request
        self.deadline_s = deadline_s
        self.caller_deadline_s = inf
        self.term = 0
        self.is_done = False
        self.response = b""
        self.error: BaseException | None = None
        self.waiter: Callable[[Proposal], None] | None = None

    def end(self) -> None:
        """Call the waiter, if there still is one."""
        if not self.is_done:
            self.is_done = True
            waiter, self.waiter = self.waiter, None
            if waiter is not None:
                waiter(self)

    def fail(self, error: BaseException) -> None:
        if not self.is_done:
            self.error = error
            end_all((self,))

    def cancel(self) -> None:
        """Stop waiting. If the proposal has left the queue, it may still be applied."""
        self.is_done = True
        self.waiter = None

    def future(self) -> asyncio.Future[bytes]:
        """Return a Future of the response. Cancelling it cancels the proposal."""
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def settle(_proposal: Proposal) -> None:
            if future.done():
                return
            if self.error is None:
                future.set_result(self.response)
            else:
                future.set_exception(self.error)
                # Mark it as retrieved: the task that was to await it may have been cancelled
                # before its first step, and asyncio would log a traceback.
                future.exception()

        if self.is_done:
            settle(self)
        else:
            self.waiter = settle
            future.add_done_callback(self._on_future_done)
        return future

    def _on_future_done(self, future: asyncio.Future[bytes]) -> None:
        if future.cancelled():
            self.cancel()

    def __await__(self) -> Generator[Any, None, bytes]:
        return self.future().__await__()


def end_all(proposals: Sequence[Proposal]) -> None:
    """Complete the proposals. A waiter that raises does not affect the others."""
    for proposal in proposals:
        try:
            proposal.end()
        except Exception as error:
            context = {"message": "failed to hand over a response", "exception": error}
            asyncio.get_running_loop().call_exception_handler(context)
