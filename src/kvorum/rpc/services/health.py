"""grpc.health.v1.Health: the member's gRPC serving status.

As in stock etcd there is one service, with the empty name. With the feature gate
StopGRPCServiceOnDefrag, load balancers that watch it avoid the member while it defragments.

Source: gRPC's health checking protocol; observed on stock 3.5.1 (an unknown service).
"""

from collections.abc import Callable

from kvorum.errors import Code, StatusError
from kvorum.proto.health_pb2 import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthListRequest,
    HealthListResponse,
)
from kvorum.rpc.grpc.calls import Call
from kvorum.rpc.grpc.frames import frame
from kvorum.rpc.grpc.routing import StreamMethods, UnaryMethods
from kvorum.server.interfaces.clients import ServingStatusSource

SERVICE = ""


def _status(server: ServingStatusSource, service: str) -> bytes:
    status = HealthCheckResponse.SERVICE_UNKNOWN
    if service == SERVICE:
        serving = server.is_serving()
        status = HealthCheckResponse.SERVING if serving else HealthCheckResponse.NOT_SERVING
    return HealthCheckResponse(status=status).SerializeToString()


class Watching:
    """One Watch call: sends the status initially and on every change."""

    __slots__ = ("_call", "_end", "_last_status", "_server", "_service")

    def __init__(self, server: ServingStatusSource, call: Call) -> None:
        self._server = server
        self._call = call
        self._service = SERVICE
        self._last_status = b""
        self._end: Callable[[], None] | None = None  # unsubscribes; None before the request

    def message(self, request: HealthCheckRequest) -> None:
        if self._end is not None:
            raise StatusError(Code.INTERNAL, "multiple requests on a server-streaming RPC")
        self._service = request.service
        self._end = self._server.on_serving_changed(self._send_if_changed)
        self._send_if_changed()

    def _send_if_changed(self) -> None:
        status = _status(self._server, self._service)
        if status != self._last_status:
            self._last_status = status
            self._call.send(frame(status))

    def half_closed(self) -> None:
        """Keep the stream open: the client still reads responses."""

    def closed(self) -> None:
        if self._end is not None:
            self._end()
            self._end = None


def methods(server: ServingStatusSource) -> UnaryMethods:
    def check(request: HealthCheckRequest, _raw_request: bytes) -> bytes:
        if request.service != SERVICE:
            raise StatusError(Code.NOT_FOUND, "unknown service")
        return _status(server, request.service)

    def list_all(_request: HealthListRequest, _raw_request: bytes) -> bytes:
        status = HealthCheckResponse.FromString(_status(server, SERVICE))
        return HealthListResponse(statuses={SERVICE: status}).SerializeToString()

    return {
        "/grpc.health.v1.Health/Check": (HealthCheckRequest, check),
        "/grpc.health.v1.Health/List": (HealthListRequest, list_all),
    }


def streams(server: ServingStatusSource) -> StreamMethods:
    return {"/grpc.health.v1.Health/Watch": (HealthCheckRequest, lambda c: Watching(server, c))}
