"""A streaming RPC to a member."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Generic

from kvorum.client.calls.endpoint import Endpoint
from kvorum.client.calls.methods import RequestT, ResponseT
from kvorum.client.calls.status import wire_error
from kvorum.client.calls.token import Metadata
from kvorum.client.errors import ClientClosedError, ConnectionLostError
from kvorum.errors import WireError


class Stream(Generic[RequestT, ResponseT]):
    """An open stream. At most one task may send, and one may receive."""

    __slots__ = ("_call", "_on_error", "endpoint", "token")

    def __init__(
        self, endpoint: Endpoint, call: Any, token: Metadata, on_error: Callable[[WireError], None]
    ) -> None:
        self.endpoint = endpoint
        self.token = token
        """The auth metadata that the stream was opened with."""
        self._call, self._on_error = call, on_error

    async def send(self, request: RequestT) -> None:
        """Send a message, waiting for flow control.

        Raises:
            ConnectionLostError: The stream is closed. `receive` raises the cause.
        """
        import grpc.aio  # noqa: PLC0415 - see kvorum.client.calls.channels

        try:
            await self._call.write(request)
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError, grpc.aio.UsageError):
            raise ConnectionLostError("stream is closed", self.endpoint.text) from None

    async def receive(self) -> ResponseT:
        """Return the next message of a stream that the server is not expected to close.

        Raises:
            WireError: The stream failed, or the server closed it (`ConnectionLostError`).
        """
        response = await self.next()
        if response is None:
            raise ConnectionLostError("the server closed the stream", self.endpoint.text)
        return response

    async def next(self) -> ResponseT | None:
        """Return the next message, or None if the server closed the stream cleanly.

        Raises:
            WireError: The stream failed.
        """
        import grpc.aio  # noqa: PLC0415

        try:
            response = await self._call.read()
        except grpc.aio.AioRpcError as failure:
            error = wire_error(failure, self.endpoint.text)
            self._on_error(error)
            raise error from None
        except asyncio.CancelledError:
            if cancelled_by_close():
                raise ClientClosedError from None
            raise
        message: ResponseT | None = None if response is grpc.aio.EOF else response
        return message

    def cancel(self) -> None:
        """Cancel the RPC."""
        self._call.cancel()


def cancelled_by_close() -> bool:
    """Return whether a caught `CancelledError` came from gRPC and not from `Task.cancel`.

    gRPC raises it in calls on a closed channel. Propagating it would look like task cancellation.
    """
    task = asyncio.current_task()
    return task is not None and task.cancelling() == 0
