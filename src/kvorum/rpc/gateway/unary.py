"""Gateway requests to unary methods. A `LongResponse` is a large read's result, in parts."""

import asyncio
from collections.abc import Awaitable
from typing import Any, Final

from kvorum.errors import Code, DeadlineError, StatusError, WireError
from kvorum.proto.rpc_pb2 import TxnRequest
from kvorum.rpc.audit.unary import audited_unary
from kvorum.rpc.gateway.body import Body
from kvorum.rpc.gateway.decoder import from_protobuf, is_cheap
from kvorum.rpc.gateway.encode import to_json, to_json_in_steps
from kvorum.rpc.gateway.large_responses import JsonSender
from kvorum.rpc.gateway.metadata import timeout_s, to_metadata
from kvorum.rpc.grpc.metadata import Metadata
from kvorum.rpc.http.exchange import Exchange
from kvorum.rpc.http.messages import HttpRequest
from kvorum.rpc.metrics.calls import Client
from kvorum.server.interfaces.coroutines import discard_error
from kvorum.server.scheduling.long_response import LongResponse, abandon
from kvorum.server.scheduling.time_budget import next_turn
lazy from kvorum.rpc.gateway.gateway import Gateway
lazy from kvorum.rpc.gateway.routes import Route

INLINE_JSON_BYTES_MAX: Final = 64 * 1024
"""Larger responses are converted to JSON in steps."""


class UnaryRequest:
    """A `Receiver` that buffers the body, makes one call and sends its response."""

    __slots__ = (
        "_body",
        "_exchange",
        "_future",
        "_gateway",
        "_is_done",
        "_request",
        "_response",
        "_route",
        "_sender",
        "_timer",
    )

    def __init__(
        self, gateway: Gateway, route: Route, request: HttpRequest, exchange: Exchange
    ) -> None:
        self._gateway = gateway
        self._route = route
        self._request = request
        self._exchange = exchange
        self._body = Body(gateway.budget, exchange)
        self._timer: asyncio.TimerHandle | None = None
        self._future: asyncio.Future[Any] | None = None
        """The pending response. Cancelled with the request, because some methods block for long."""
        self._response: asyncio.Future[Any] | None = None
        """The method's result. A long one has to be released."""
        self._sender: JsonSender | None = None
        self._is_done = False
        """The request has been answered or cancelled."""

    def data(self, chunk: bytes, ended: bool) -> None:
        if self._is_done:
            return
        try:
            self._body.add(chunk)
            if ended:
                self._decode(self._body.take())
        except Exception as error:
            self._fail(self._gateway.services.as_wire_error(error))

    def cancelled(self) -> None:
        self._end()
        if self._sender is not None:
            self._sender.close()

    def _decode(self, body: bytes) -> None:
        kind, decoder = self._route.request, self._gateway.decoder
        if is_cheap(body):
            self._call(decoder.decode(kind, body))
        else:
            self._future = task = asyncio.ensure_future(self._decode_later(body))
            task.add_done_callback(self._decoded)

    async def _decode_later(self, body: bytes) -> tuple[bytes, Any]:
        kind, decoder = self._route.request, self._gateway.decoder
        raw = await decoder.decode_later(kind, body)
        # Only a transaction needs steps. Another method may have a class of its own for `raw`.
        return raw, await decoder.parse_txn(raw) if kind is TxnRequest else None

    def _decoded(self, future: asyncio.Future[Any]) -> None:
        if self._is_done or future.cancelled() or future.exception() is not None:
            self._resolved(future)
            return
        try:
            self._call(*future.result())
        except Exception as error:
            self._fail(self._gateway.services.as_wire_error(error))

    def _call(self, raw: bytes, request: Any = None) -> None:
        """Run the method and respond. `request` is given if `raw` has been parsed already."""
        self._body.drop()
        route, services = self._route, self._gateway.services
        metadata = Metadata(to_metadata(self._request.headers))
        wait_s = timeout_s(self._request.header(b"grpc-timeout"))
        entry = services.unary(route.grpc_path, metadata.headers)
        if entry is None:
            raise services.unknown(route.grpc_path)
        services.check_leader(metadata, self._route.grpc_path)
        self._exchange.disable_timeout()
        kind, method = entry
        if services.metrics.has_observers:  # the audit log, or `kvorum keys busy`
            name = self._request.common_name.encode()
            client = services.metrics.identified(
                Client(self._exchange.remote, metadata.headers, name)
            )
            method = audited_unary(
                method, services.metrics, route.grpc_path, client, services.as_wire_error
            )
        response = method(request or from_protobuf(kind, raw), raw)
        if isinstance(response, bytes) and len(response) <= INLINE_JSON_BYTES_MAX:
            self._respond(self._json(response))
            return
        if not isinstance(response, bytes):
            response = self._response = asyncio.ensure_future(response)
        self._future = future = asyncio.ensure_future(self._later(response))
        future.add_done_callback(self._resolved)
        if wait_s is not None:
            self._timer = future.get_loop().call_later(wait_s, self._expired)

    def _resolved(self, future: asyncio.Future[bytes | LongResponse]) -> None:
        self._future = None
        error = None if future.cancelled() else future.exception()
        if self._is_done:
            discard_error(future)
            return
        if future.cancelled():
            self._fail(StatusError(Code.CANCELLED, "etcdserver: request canceled"))
        elif error is not None:
            self._fail(self._gateway.services.as_wire_error(error))
        elif isinstance(result := future.result(), LongResponse):
            self._send_long(result)
        else:
            self._respond(result)

    def _expired(self) -> None:
        self._fail(DeadlineError())

    async def _later(
        self, response: bytes | Awaitable[bytes | LongResponse]
    ) -> bytes | LongResponse:
        """Await the response and encode it as JSON, unless it is a large one of a long read."""
        encoded = response if isinstance(response, bytes) else await response
        if len(encoded) <= INLINE_JSON_BYTES_MAX:
            if isinstance(encoded, LongResponse):
                await next_turn()  # long reads share the event loop by turns
            return self._json(bytes(encoded))
        if isinstance(encoded, LongResponse):
            return encoded
        chunks = await to_json_in_steps(self._route.response, [encoded])
        return await asyncio.to_thread(b"".join, chunks)  # a large join releases the GIL

    def _json(self, response: bytes) -> bytes:
        return to_json(self._route.response.FromString(response))

    def _respond(self, body: bytes) -> None:
        self._end()
        self._exchange.respond(self._gateway.dialect.good(body))

    def _send_long(self, response: LongResponse) -> None:
        self._response = None  # the sender releases it
        self._end()
        good = self._gateway.dialect.good(b"")
        headers = tuple(header for header in good.headers if header[0] != "content-length")
        self._exchange.start(good.status, headers)
        self._sender = JsonSender(self._route.response, response, self._exchange)

    def _fail(self, error: WireError) -> None:
        if not self._is_done:
            self._end()
            self._exchange.respond(self._gateway.dialect.failure(error))

    def _end(self) -> None:
        self._is_done = True
        self._body.drop()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        future, self._future = self._future, None
        if future is not None:
            future.cancel()
        response, self._response = self._response, None
        if response is not None:
            abandon(response)
