"""Calls to a server over grpcio and HTTP, so that both sides get the same requests."""

import http.client
import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from queue import SimpleQueue
from typing import Any

import grpc
from google.protobuf.message_factory import GetMessageClass

from kvorum.proto import election_pb2, lock_pb2, rpc_pb2

TIMEOUT_S = 120
IN_FLIGHT = 50
PUTS_PER_REVISION = 100
_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),
)
_METHODS = {
    method.name: method
    for module in (rpc_pb2, lock_pb2, election_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}

Fields = dict[str, Any]


def prefix(key: bytes) -> Fields:
    return {"key": key, "range_end": key[:-1] + bytes([key[-1] + 1])}


def put_op(key: bytes, value: bytes = b"v", **fields: Any) -> Fields:
    return {"request_put": {"key": key, "value": value, **fields}}


class Calls:
    """One connection of each protocol. An RPC is a method: `calls.Range(key=b"a")`."""

    def __init__(self, target: str, tls: grpc.ChannelCredentials | None = None) -> None:
        self.metadata: tuple[tuple[str, str], ...] = ()
        self.web = http.client.HTTPConnection(target, timeout=TIMEOUT_S)
        self._channel = (
            grpc.secure_channel(target, tls, _OPTIONS)
            if tls
            else grpc.insecure_channel(target, _OPTIONS)
        )

    def close(self) -> None:
        self._channel.close()
        self.web.close()

    def _stub(self, name: str) -> tuple[Any, Any]:
        """Return the callable of an RPC, and the class of its request."""
        method = _METHODS[name]
        request, response = map(GetMessageClass, (method.input_type, method.output_type))
        streams = method.client_streaming, method.server_streaming
        new_stub = getattr(self._channel, "_".join("stream" if s else "unary" for s in streams))
        path = f"/{method.containing_service.full_name}/{name}"
        return new_stub(path, request.SerializeToString, response.FromString), request

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name not in _METHODS:
            raise AttributeError(name)
        stub, request = self._stub(name)
        return lambda **fields: stub(request(**fields), TIMEOUT_S, self.metadata)

    def begin(self, name: str, fields: Fields) -> grpc.Future:
        stub, request = self._stub(name)
        return stub.future(request(**fields), TIMEOUT_S, self.metadata)

    def many(self, name: str, requests: Iterable[Fields]) -> list[Any]:
        """Return the responses, with `IN_FLIGHT` calls at a time."""
        futures: list[grpc.Future] = []
        for fields in requests:
            if len(futures) >= IN_FLIGHT:
                futures[-IN_FLIGHT].result()
            futures.append(self.begin(name, fields))
        return [future.result() for future in futures]

    def fill(self, pairs: Iterable[tuple[bytes, bytes]], **fields: Any) -> int:
        """Put the keys in order, and return the last revision."""
        puts = (put_op(key, value, **fields) for key, value in pairs)
        while batch := list(islice(puts, PUTS_PER_REVISION)):
            response = self.Txn(success=batch)
        return response.header.revision

    def revision(self) -> int:
        return self.Range(key=b"-").header.revision

    def count(self, start: bytes) -> int:
        return self.Range(**prefix(start), count_only=True).count

    def http(self, path: str, body: Fields | None = None) -> bytes:
        self.web.request("POST" if body else "GET", path, body and json.dumps(body))
        return self.web.getresponse().read()

    @contextmanager
    def stream(self, name: str) -> Iterator[tuple[Callable[..., None], Iterator[Any]]]:
        """Yield a function that sends a request, and the responses."""
        stub, request = self._stub(name)
        requests: SimpleQueue[Any] = SimpleQueue()
        responses = stub(iter(requests.get, None), TIMEOUT_S, self.metadata)
        try:
            yield lambda **fields: requests.put(request(**fields)), responses
        finally:
            requests.put(None)
            responses.cancel()

    @contextmanager
    def watch(self, *watches: Fields) -> Iterator[Callable[[int], list[Any]]]:
        """Create watches on one stream. Yield a function that waits for that many events in all."""
        events: list[Any] = []

        def receive() -> bool:
            response = next(responses)
            assert not response.canceled, response
            events.extend(response.events)
            return response.created

        def take(count: int) -> list[Any]:
            while len(events) < count:
                receive()
            return events

        with self.stream("Watch") as (send, responses):
            for fields in watches:
                send(create_request=fields)
            remaining = len(watches)
            while remaining:
                remaining -= receive()
            yield take
