"""The member's side of a frontend worker: dispatches the unary calls that arrive as records.

The equivalent of `rpc.grpc.unary`, without a stream per call. Hot path.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvorum.clock import monotonic_s
from kvorum.errors import (
    AnswerDroppedError,
    Code,
    DeadlineError,
    StatusError,
    WireError,
    malformed,
    status_of,
)
from kvorum.http2.frames import Limits
from kvorum.proto import strict
from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest
from kvorum.rpc.frontend.records import (
    CANCEL,
    DEFINE,
    EXPIRE,
    FAST_GET,
    FAST_PUT,
    FIRST_KIND,
    FORGET,
    GET_PATH,
    PUT_PATH,
    REQUEST,
    RESPONSE,
    RETRY_AS_STREAM,
    UNSENT_BYTES_MAX,
    Kind,
    Link,
)
from kvorum.rpc.grpc.metadata import CallHead, head_of
from kvorum.rpc.grpc.routing import GrpcApp
from kvorum.rpc.grpc.unary import ALWAYS_SENT_BYTES
from kvorum.rpc.metrics.calls import Client, EndedCall, MethodMetrics
from kvorum.server.interfaces.clients import KvServer
from kvorum.server.interfaces.proposal import Proposal
from kvorum.server.interfaces.read_scheduler import LongRead

AT_ONCE_MAX: Final = 100
"""Batch size of fast-path requests. A batch's responses are all in memory at once."""
EXCESS_BYTES_MAX: Final = 2 * Limits().unsent_bytes
"""Bytes of large responses that one client gets while the link is congested.

Further ones are dropped, as on a direct connection; other clients are unaffected.
"""

_CallState = tuple[int, Client, Any, MethodMetrics, bytes, float]
"""A call: number, client, request class, metrics, raw request, start time.

(An object with named fields would cost 0.3 µs per call.)
"""


_Received = tuple[int, tuple[CallHead, Client], bytes]
"""A received request: number, parsed headers and client, raw request."""


class FrontendDispatcher(Link):
    """The unary calls of one frontend worker.

    Args:
        app: provides the methods.
        server: serves fast-path requests in batches.

    Attributes:
        on_lost: called when the link to the worker is lost.
    """

    def __init__(self, app: GrpcApp, server: KvServer) -> None:
        super().__init__()
        self.on_lost: Callable[[], None] = _nothing
        self._excess_bytes: dict[int, int] = {}
        """See `EXCESS_BYTES_MAX`; by the `id` of the client."""
        self._app = app
        self._server = server
        self._kinds: dict[int, tuple[CallHead, Client]] = {}
        self._proposals: dict[int, Proposal] = {}
        self._futures: dict[int, tuple[_CallState, asyncio.Future[Any]]] = {}
        """In-flight calls, by number."""

    def take(self, data: bytes) -> int:
        offset, end, head_bytes, unpack = 0, len(data), REQUEST.size, REQUEST.unpack_from
        kinds, dispatch = self._kinds, self._dispatch
        if self._excess_bytes and self._has_room:
            self._excess_bytes.clear()
        puts: list[_Received] = []
        gets: list[_Received] = []
        while end - offset >= head_bytes:
            size, number, kind = unpack(data, offset)
            start = offset + head_bytes
            if start + size > end:
                break
            offset = start + size
            if kind & FAST_GET:
                gets.append((number, kinds[kind ^ FAST_GET], data[start:offset]))
            elif kind & FAST_PUT:
                puts.append((number, kinds[kind ^ FAST_PUT], data[start:offset]))
            elif kind >= FIRST_KIND:
                dispatch(number, kinds[kind], data[start:offset])
            else:
                # The record may cancel a call in these batches, or forget a kind that they use.
                self._serve_batches(puts, gets)
                self._control(kind, number, data[start:offset])
        self._serve_batches(puts, gets)
        return offset

    def _serve_batches(self, puts: list[_Received], gets: list[_Received]) -> None:
        """Serve fast-path requests in batches where possible, otherwise one by one."""
        for calls, answer in ((puts, self._put), (gets, self._get)):
            for at in range(0, len(calls), AT_ONCE_MAX):
                part = calls[at : at + AT_ONCE_MAX]
                if not (self._app.is_open and self._has_room and answer(part)):
                    for one in part:
                        self._dispatch(*one)
            calls.clear()

    @property
    def _has_room(self) -> bool:
        """Whether large responses can be sent to any client."""
        return self.unsent_bytes < UNSENT_BYTES_MAX and not self.is_write_paused

    def _put(self, puts: list[_Received]) -> bool:
        messages = [message for _, _, message in puts]
        start_s = monotonic_s()
        proposals = self._server.put_all(messages)
        if not proposals:
            return False
        metrics = self._started(PUT_PATH, puts, messages)
        applied, waiting = self._applied, self._proposals
        for (number, (_, client), message), proposal in zip(puts, proposals, strict=True):
            proposal.call_context = number, client, PutRequest, metrics, message, start_s
            proposal.waiter = applied
            waiting[number] = proposal
        return True

    def _get(self, gets: list[_Received]) -> bool:
        messages = [message for _, _, message in gets]
        start_s = monotonic_s()
        try:
            responses = self._server.get_all(messages)
        except Exception:  # retried one by one, so that each gets its own response or error
            return False
        if not responses:
            return False
        metrics = self._started(GET_PATH, gets, messages)
        if monotonic_s() - start_s > metrics.report_above_s:
            for (number, (_, client), message), response in zip(gets, responses, strict=True):
                self._respond((number, client, RangeRequest, metrics, message, start_s), response)
            return True
        metrics.ok += len(gets)
        size = sum(map(len, responses))
        metrics.sent_bytes += size
        self.unsent_bytes += size
        send, pack = self.send, RESPONSE.pack
        for (number, _, _), response in zip(gets, responses, strict=True):
            send(pack(len(response), number, 0), response)
        return True

    def _started(self, path: bytes, calls: list[_Received], messages: list[bytes]) -> MethodMetrics:
        """Count a batch of started calls."""
        metrics: MethodMetrics = self._app.unary_methods[path][2]
        metrics.started += len(calls)
        metrics.received_bytes += sum(map(len, messages))
        for _, (head, _), _ in calls:
            if head.is_special:
                self._app.check_head(head)  # the client's version is counted
        return metrics

    def connection_lost(self, exc: Exception | None) -> None:
        for number in (*self._proposals, *self._futures):
            self._cancel(number)
        self.on_lost()

    def pause_writing(self) -> None:
        super().pause_writing()
        assert self._transport is not None
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        super().resume_writing()
        assert self._transport is not None
        self._transport.resume_reading()

    def _control(self, kind: int, number: int, data: bytes) -> None:
        if kind == DEFINE:
            defined = Kind.decode(data)
            client = Client(defined.remote, defined.headers, defined.common_name)
            self._kinds[number] = head_of(defined.headers), client
        elif kind == FORGET:
            del self._kinds[number]
        elif kind == CANCEL:
            self._cancel(number)
        else:
            assert kind == EXPIRE, kind
            self._cancel(number, DeadlineError())

    def _dispatch(self, number: int, known: tuple[CallHead, Client], message: bytes) -> None:
        app, (head, client) = self._app, known
        kind, method, metrics = app.unary_methods[head.path]
        start_s = 0.0
        try:
            if head.is_special:
                app.check_head(head)
            parse_fast = app.plain.get(kind)
            request = (parse_fast and parse_fast(message)) or kind.FromString(message)
            metrics.started += 1
            metrics.received_bytes += len(message)
            start_s = monotonic_s()
            if app.users.enabled:
                method = app.method_of(metrics.path, client.headers, client.common_name)
                client = app.metrics.identified(client)
            response = method(request, message)
        except Exception as error:
            reason = strict.fault(kind, message)
            refusal = app.as_wire_error(error) if reason is None else malformed(reason)
            self._reject((number, client, kind, metrics, message, start_s), refusal)
            return
        call_context = (number, client, kind, metrics, message, start_s)
        if type(response) is bytes:
            self._respond(call_context, response)
        elif type(response) is Proposal:
            self._proposals[number] = response
            response.call_context = call_context
            response.waiter = self._applied
        else:
            self._wait(call_context, response)

    def _applied(self, proposal: Proposal) -> None:
        del self._proposals[proposal.call_context[0]]
        if proposal.error is None:
            self._respond(proposal.call_context, proposal.response)
        else:
            self._reject(proposal.call_context, self._app.as_wire_error(proposal.error))

    def _wait(self, call_context: _CallState, response: Any) -> None:
        if isinstance(response, LongRead):
            metrics = call_context[3]
            metrics.started -= 1  # the worker resends the call as a stream
            metrics.received_bytes -= len(call_context[4])
            self.send(RESPONSE.pack(0, call_context[0], RETRY_AS_STREAM))
            return
        future = asyncio.ensure_future(response)
        self._futures[call_context[0]] = call_context, future
        future.add_done_callback(partial(self._resolved, call_context))

    def _resolved(self, call_context: _CallState, future: asyncio.Future[Any]) -> None:
        error = None if future.cancelled() else future.exception()
        if self._futures.pop(call_context[0], None) is None:
            return  # cancelled or expired
        if future.cancelled():
            self._reject(call_context, StatusError(Code.CANCELLED, "etcdserver: request canceled"))
        elif error is not None:
            self._reject(call_context, self._app.as_wire_error(error))
        elif type(response := future.result()) is bytes:
            self._respond(call_context, response)
        else:
            self._wait(call_context, response)

    def _respond(self, call_context: _CallState, response: bytes) -> None:
        number, client, _, metrics, _, start_s = call_context
        metrics.ok += 1
        size = len(response)
        metrics.sent_bytes += size
        took_s = monotonic_s() - start_s
        if took_s > metrics.report_above_s:
            self._report(call_context, took_s, Code.OK, response)
        if size > ALWAYS_SENT_BYTES:
            if not self._has_room:
                excess_bytes = self._excess_bytes.get(id(client), 0)
                if excess_bytes > EXCESS_BYTES_MAX:
                    self._send_error(number, AnswerDroppedError())
                    return
                self._excess_bytes[id(client)] = excess_bytes + size
            self.unsent_bytes += size
        self.send(RESPONSE.pack(size, number, 0), response)

    def _reject(self, call_context: _CallState, error: WireError) -> None:
        self._ended(call_context, status_of(error))
        self._send_error(call_context[0], error)

    def _cancel(self, number: int, error: WireError | None = None) -> None:
        """Cancel an in-flight call, responding with `error` if one is given."""
        waiting: Proposal | asyncio.Future[Any]
        if (proposal := self._proposals.pop(number, None)) is not None:
            call_context, waiting = proposal.call_context, proposal
        elif (found := self._futures.pop(number, None)) is not None:
            call_context, waiting = found
        else:
            return
        if error is None:
            self._ended(call_context, Code.CANCELLED)
        else:
            self._reject(call_context, error)
        waiting.cancel()

    def _send_error(self, number: int, error: WireError) -> None:
        text = error.message.encode()
        self.send(RESPONSE.pack(len(text), number, status_of(error)), text)

    def _ended(self, call_context: _CallState, status: int) -> None:
        """Record the end of a failed call."""
        metrics, start_s = call_context[3], call_context[5]
        if start_s:
            metrics.count_failed(status)
            took_s = monotonic_s() - start_s
            if took_s > metrics.report_above_s or self._app.metrics.audit is not None:
                self._report(call_context, took_s, status, None)

    def _report(
        self, call_context: _CallState, took_s: float, status: int, response: bytes | None
    ) -> None:
        _, client, kind, metrics, message, _ = call_context
        ended = EndedCall(took_s, client, kind, message, response, status)
        self._app.metrics.finished(metrics, took_s, ended)


def _nothing() -> None:
    """Do nothing: the default for `on_lost`."""
