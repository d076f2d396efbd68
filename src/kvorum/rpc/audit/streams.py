"""Auditing of streaming calls: each watch at its creation, other calls when they finish."""

from collections import deque
from typing import Any

from kvorum.errors import Code, WireError, status_of
from kvorum.proto.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from kvorum.rpc.audit.denials import denial_code
from kvorum.rpc.grpc.calls import Call, CallHandler, ClosedHandler, StreamMethod
from kvorum.rpc.grpc.frames import HEAD_BYTES
from kvorum.rpc.metrics.calls import Audit, Client, EndedCall
from kvorum.runtime.clock import monotonic_s


class AuditedStream:
    """Audits a stream, acting as the `Call` of its handler and as the `CallHandler` of its call."""

    def __init__(
        self,
        method: StreamMethod,
        audit: Audit,
        path: str,
        client: Client,
        call: Call,
    ) -> None:
        self._audit, self._path, self._client, self._call = audit, path, client, call
        self._start_s = monotonic_s()
        self._request: Any = None
        """The first request; None before it arrives, and for watches."""
        self._creations: deque[WatchCreateRequest] = deque()
        """The watches that await their first response, as while the member catches up."""
        self._status, self._error_text = Code.CANCELLED, ""
        """The final status, unless the method finishes the call."""
        self.metadata = call.metadata
        self.start = call.start
        self.send_parts = call.send_parts
        self.has_room = call.has_room
        self.on_writable = call.on_writable
        self._handler: CallHandler = method(self)

    def send(self, frames: bytes) -> bool:
        if self._creations:
            self._report_creations(frames)
        return self._call.send(frames)

    def finish(self, error: WireError | None = None) -> None:
        self._status = Code.OK if error is None else status_of(error)
        self._error_text = "" if error is None else error.message
        self._call.finish(error)

    def message(self, request: Any) -> None:
        if not isinstance(request, WatchRequest):
            self._request = request if self._request is None else self._request
        elif request.HasField("create_request"):
            self._creations.append(request.create_request)
        try:
            self._handler.message(request)
        except WireError as error:
            self._status, self._error_text = status_of(error), error.message
            raise

    def half_closed(self) -> None:
        self._handler.half_closed()

    def closed(self) -> None:
        for request in self._creations if self._request is None else [self._request]:
            self._report(request, self._status, self._error_text)
        self._creations.clear()
        handler, self._handler = self._handler, ClosedHandler()
        handler.closed()

    def _report_creations(self, frames: bytes) -> None:
        """Audit each watch at its first response, because its stream may last for days."""
        end = 0
        while self._creations and end < len(frames):
            # A gRPC frame is a flag byte, a four-byte length and the message.
            start = end + HEAD_BYTES
            end = start + int.from_bytes(frames[end + 1 : start])
            response = WatchResponse.FromString(frames[start:end])
            if response.created:
                reason = response.cancel_reason
                status = denial_code(reason) or (Code.CANCELLED if response.canceled else Code.OK)
                self._report(self._creations.popleft(), status, reason)

    def _report(self, request: Any, status: Code, error_text: str) -> None:
        ended = EndedCall(
            took_s=monotonic_s() - self._start_s,
            client=self._client,
            kind=type(request),
            message=b"",
            response=None,
            status=status,
            parsed=request,
            error_text=error_text,
        )
        self._audit.report(self._path, ended)
