"""A streaming RPC to a member."""

import asyncio

from google.protobuf.message import Message

from kvorum.client.calls.methods import Method, decode
from kvorum.client.errors import ConnectionLostError, DeadlineExceededError
from kvorum.errors import WireError
lazy from kvorum.client.calls.endpoint import Endpoint
lazy from kvorum.client.calls.grpc_call import GrpcCall
lazy from kvorum.client.calls.token import Metadata, TokenSource


class Stream[RequestT: Message, ResponseT: Message]:
    """An open stream. At most one task may send, and one may receive."""

    __slots__ = ("_call", "_is_new", "_method", "_tokens", "endpoint", "token")

    def __init__(
        self,
        endpoint: Endpoint,
        method: Method[RequestT, ResponseT],
        call: GrpcCall,
        token: Metadata,
        tokens: TokenSource,
    ) -> None:
        self.endpoint = endpoint
        self.token = token
        """The auth metadata that the stream was opened with."""
        self._method, self._call, self._tokens = method, call, tokens
        self._is_new = True
        """It has had neither a response nor an error."""

    @property
    def silent_s(self) -> float:
        """The time since the last data, or since the start."""
        return self._call.silent_s

    async def send(self, request: RequestT) -> None:
        """Send a message, waiting for flow control.

        Raises:
            ConnectionLostError: The stream is closed. `receive` raises the cause.
        """
        await self._call.send(request.SerializeToString())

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
        try:
            message = await self._call.read()
            if self._is_new:
                self._is_new = False
                self._tokens.on_response(self.token, self._call.connection, self._method.path)
            return None if message is None else decode(self._method, message)
        except WireError as error:
            self._call.cancel()
            if isinstance(error, DeadlineExceededError):
                self.on_overdue()
            self._is_new = False
            self._tokens.on_error(self.token, error)
            raise

    async def wait_until_outdated(self) -> None:
        """Return only if its token has been replaced before the first response."""
        await self._tokens.wait_for_replacement()
        if not self._is_new or self.token == self._tokens.cached:
            await asyncio.Event().wait()  # not outdated: wait until cancelled

    def on_overdue(self) -> None:
        """Note that the caller has given up. If nothing has arrived, the token may be why."""
        if self._is_new:
            self._tokens.on_silence(self.token, self._call.connection)

    def cancel(self) -> None:
        self.on_overdue()
        self._call.cancel()
