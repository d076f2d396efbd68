"""Server-streaming calls: one request, and one task that sends responses with backpressure."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from kvorum.errors import Code, StatusError
from kvorum.logs.logger import Logger
from kvorum.rpc.grpc.calls import Call, expected_status, report_internal_error
from kvorum.server.interfaces.coroutines import cancel_and_forget


class ServerStreamingCall:
    """One server-streaming call.

    Args:
        handler: takes the request and this object, and sends all responses. A WireError that it
            raises becomes the call's status.
        log: receives other errors.
    """

    __slots__ = ("_call", "_handler", "_log", "_task", "_writable")

    def __init__(
        self,
        call: Call,
        handler: Callable[[Any, ServerStreamingCall], Awaitable[None]],
        log: Logger,
    ) -> None:
        self._call = call
        self._handler = handler
        self._log = log
        self._task: asyncio.Task[None] | None = None
        self._writable = asyncio.Event()
        call.on_writable(self._writable.set)

    async def send(self, frames: bytes, unsent_bytes_max: int) -> None:
        """Send framed messages, and wait until at most `unsent_bytes_max` bytes are unsent."""
        self._call.send(frames)
        while not self._call.has_room(unsent_bytes_max):
            self._writable.clear()
            await self._writable.wait()

    # CallHandler.

    def message(self, request: Any) -> None:
        if self._task is not None:
            raise StatusError(Code.INTERNAL, "multiple requests on a server-streaming RPC")
        self._task = asyncio.ensure_future(self._run(request))

    def half_closed(self) -> None:
        if self._task is None:
            self._call.finish(StatusError(Code.UNKNOWN, "EOF"))

    def closed(self) -> None:
        if self._task is not None:
            cancel_and_forget(self._task)
            self._task = None

    async def _run(self, request: Any) -> None:
        try:
            await self._handler(request, self)
        except Exception as error:
            self._call.finish(expected_status(error) or report_internal_error(self._log, error))
        else:
            self._call.finish()
