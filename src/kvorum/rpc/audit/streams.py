"""Auditing of streaming calls: each watch at its creation, other calls when they finish."""

from __future__ import annotations

from typing import Any

from kvorum.clock import monotonic_s
from kvorum.errors import (
    Code,
    InvalidAuthTokenError,
    PermissionDeniedError,
    UserEmptyError,
    WireError,
    status_of,
)
from kvorum.proto.rpc_pb2 import WatchRequest, WatchResponse
from kvorum.rpc.grpc.calls import Call, CallHandler, StreamMethod
from kvorum.rpc.grpc.frames import HEAD_BYTES
from kvorum.rpc.metrics.calls import Audit, Client, EndedCall

_AUTH_ERRORS = {
    error.text: error.code
    for error in (PermissionDeniedError, InvalidAuthTokenError, UserEmptyError)
}
"""Status codes for the auth errors that appear as a watch's cancel reason."""


class AuditedStream:
    """Audits between a handler and its call, and implements both interfaces."""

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
        self._response: bytes | None = None
        """Captures the response to the current watch request; None outside of one."""
        self._status = Code.CANCELLED
        """The final status, unless the method finishes the call."""
        self.metadata = call.metadata
        self.start = call.start
        self.send_parts = call.send_parts
        self.has_room = call.has_room
        self.on_writable = call.on_writable
        self._handler: CallHandler = method(self)
        self.half_closed = self._handler.half_closed

    def send(self, frames: bytes) -> bool:
        if self._response == b"":
            self._response = frames
        return self._call.send(frames)

    def finish(self, error: WireError | None = None) -> None:
        self._status = Code.OK if error is None else status_of(error)
        self._call.finish(error)

    def message(self, request: Any) -> None:
        if isinstance(request, WatchRequest):
            self._watch(request)
            return
        if self._request is None:
            self._request = request
        try:
            self._handler.message(request)
        except WireError as error:
            self._status = status_of(error)
            raise

    def closed(self) -> None:
        if self._request is not None:
            self._report(self._request, self._status)
        self._handler.closed()

    def _watch(self, request: WatchRequest) -> None:
        """Audit a watch request at once, because its stream may last for days."""
        self._response = b""
        self._handler.message(request)
        response = WatchResponse.FromString(self._response[HEAD_BYTES:])
        self._response = None
        if request.HasField("create_request"):
            refusals = (
                code for text, code in _AUTH_ERRORS.items() if text in response.cancel_reason
            )
            status = next(refusals, Code.CANCELLED if response.canceled else Code.OK)
            self._report(request.create_request, status)

    def _report(self, request: Any, status: Code) -> None:
        ended = EndedCall(
            took_s=monotonic_s() - self._start_s,
            client=self._client,
            kind=type(request),
            message=b"",
            response=None,
            status=status,
            parsed=request,
        )
        self._audit.report(self._path, ended)
