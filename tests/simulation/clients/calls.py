"""gRPC calls without retries, on Kvorum's own HTTP/2 client."""

import contextlib
from collections.abc import Iterator
from functools import cache
from typing import Any, NamedTuple

from google.protobuf import message_factory

from kvorum.client.calls.call_state import framed
from kvorum.client.calls.connection import Connection, Pings
from kvorum.client.calls.dial import Dialer
from kvorum.client.calls.endpoint import parse_endpoint
from kvorum.client.calls.grpc_call import GrpcCall
from kvorum.client.calls.status import request_headers
from kvorum.client.errors import ClientClosedError, TransportError
from kvorum.client.options import ClientOptions
from kvorum.http2.client import ClientConnection
from kvorum.http2.frames import SETTING, SETTING_WINDOW, SETTINGS, Limits, frame
from kvorum.proto import election_pb2, lock_pb2, rpc_pb2
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

OPTIONS = ClientOptions(dial_timeout_s=60)
"""Only its own timeout ends a call."""


class Unanswered(Exception):
    """The connection was refused or closed, or the client has given up."""


class Method(NamedTuple):
    path: str
    response: Any
    takes_stream: bool
    returns_stream: bool


@cache
def method_named(name: str) -> Method:
    """Look up a name such as `KV/Put`."""
    service_name, _, own_name = name.partition("/")
    module = {"Lock": lock_pb2, "Election": election_pb2}.get(service_name, rpc_pb2)
    service = module.DESCRIPTOR.services_by_name[service_name]
    found = service.methods_by_name[own_name]
    response = message_factory.GetMessageClass(found.output_type)
    path = f"/{service.full_name}/{own_name}"
    return Method(path, response, found.client_streaming, found.server_streaming)


class Stream:
    """One call. Its window opens only as it is read, so a client that does not read stalls it."""

    def __init__(
        self,
        connection: Connection,
        method: Method,
        request: Any,
        metadata: tuple[tuple[str, str], ...],
        timeout_s: float | None,
    ) -> None:
        authority = connection.endpoint.authority
        headers = request_headers(authority, False, method.path, metadata, timeout_s)
        body = None if request is None else request.SerializeToString()
        self._method, self._call = method, GrpcCall(connection, headers, body, timeout_s)

    def send(self, request: Any) -> None:
        """Queue a request. If the call has ended, `receive` tells why."""
        call, data = self._call, framed(request.SerializeToString())
        if call._is_done:
            return
        if self._method.takes_stream:
            call._stream.send(data)
        else:
            call._stream.end_with_data(data)

    async def receive(self) -> Any:
        """Return the next message, or None at a clean end. Raises WireError or Unanswered."""
        with _unanswered():
            data = await self._call.read()
        return None if data is None else self._method.response.FromString(data)

    def close(self) -> None:
        self._call.cancel()


@contextlib.contextmanager
def _unanswered() -> Iterator[None]:
    try:
        yield
    except (TransportError, ClientClosedError) as error:
        raise Unanswered(str(error)) from None


def widen(connection: Connection) -> None:
    """Give all streams of a connection the usual window, also those that are open."""
    http2 = connection.http2
    if not http2.closing:
        http2.limits = Limits()
        http2.emit(frame(SETTINGS, 0, 0, SETTING.pack(SETTING_WINDOW, http2.limits.stream_window)))


class Connections:
    """A client's connections: one for each process of a member, and for each size of window."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._dial = Dialer(None, verify=True).dial
        self._open: dict[tuple[object, int], Connection] = {}

    async def to(self, machine: Machine, window_bytes: int = 0) -> Connection:
        """Return an open connection, whose streams have the usual window unless one is given."""
        key = machine.process, window_bytes
        connection = self._open.get(key)
        if connection is None or connection.http2.is_draining:
            endpoint = parse_endpoint(machine.client_url)
            connection = self._open[key] = Connection(endpoint, OPTIONS, self._dial, Pings(OPTIONS))
            if window_bytes:
                limits = Limits(stream_window=window_bytes)
                connection.http2 = ClientConnection(connection._schedule_flush, limits)
                self._widen_when_calm(connection)
        while not connection.http2.can_open():
            if connection.http2.is_draining:
                raise Unanswered(connection.http2.problem)
            await connection.wait_changed()
        return connection

    def _widen_when_calm(self, connection: Connection) -> None:
        """A client that stayed slow would take minutes for what it is owed at the end of a run."""
        if not self._sim.is_eventful:
            widen(connection)
        elif not connection.http2.closing:
            connection.loop.call_later(2, self._widen_when_calm, connection)
