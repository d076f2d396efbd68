"""Blocking clients that can leave a call at any point: gRPC, HTTP/1.1, HTTP/2 and WebSocket.

They cost less CPU time than the server that they talk to, and make no reference cycles.
"""

import importlib
import pkgutil
import socket
import ssl
import struct
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.json_format import MessageToJson
from google.protobuf.message_factory import GetMessageClass

from kvorum import proto
from kvorum.http2 import frames
from kvorum.http2.errors import ErrorCode
from kvorum.http2.hpack import HeaderDecoder, literal
from kvorum.proto.versions import server_version
from kvorum.rpc.gateway.routes import routes
from kvorum.rpc.grpc.frames import HEAD_BYTES, frame
from tests.support.certificates import Pair
from tests.support.waiting import TIMEOUT_S

METHODS: dict[str, MethodDescriptor] = {
    f"{service.name}.{method.name}": method
    for module in pkgutil.iter_modules(proto.__path__, "kvorum.proto.")
    if module.name.endswith("_pb2")
    for service in importlib.import_module(module.name).DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
"""Every method in the descriptors, by a name such as `KV.Put`."""
GATEWAY_PATHS = {
    route.grpc_path.rpartition(".")[2].replace("/", "."): f"/v3{path}"
    for path, route in routes(server_version("3.7")).items()
}


def request_of(method: str, **fields: Any) -> Any:
    return GetMessageClass(METHODS[method].input_type)(**fields)


def json_of(request: Any) -> bytes:
    return MessageToJson(request, preserving_proto_field_name=True, indent=None).encode()


def tls_context(ca: Path, pair: Pair | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    context.set_ecdh_curve("prime256v1")
    if pair is not None:
        context.load_cert_chain(*pair)
    return context


class CallError(Exception):
    """A gRPC call has ended with another status than OK."""


class Connection:
    """A connection to a port on loopback. Leaving the `with` block resets it."""

    def __init__(self, port: int, tls: ssl.SSLContext | None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.input = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.input.close()
        self.socket.close()

    def read(self, size: int) -> bytes:
        data = self.input.read(size)
        if len(data) < size:
            raise ConnectionResetError
        return data


class Http1(Connection):
    def request(self, line: str, body: bytes = b"", headers: dict[str, str] | None = None) -> None:
        fields = {"host": "127.0.0.1", "content-length": len(body), **(headers or {})}
        head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        self.socket.sendall(f"{line} HTTP/1.1\r\n{head}\r\n".encode() + body)

    def response(self) -> tuple[int, bytes]:
        """Return the status and the body. A streamed body is left unread."""
        status, size = int(self.read(len("HTTP/1.1 200"))[-3:]), 0
        self.input.readline()
        while line := self.input.readline().strip().lower():
            if line.startswith(b"content-length:"):
                size = int(line.partition(b":")[2])
        return status, self.read(size)


class WebSocket(Http1):
    TEXT, CLOSE = 1, 8

    def open(self, path: str, token: str) -> None:
        headers = {
            "connection": "upgrade",
            "upgrade": "websocket",
            "sec-websocket-version": "13",
            "sec-websocket-key": "A" * 22 + "==",
        }
        self.request(f"GET {path}", b"", headers | ({"cookie": f"token={token}"} if token else {}))
        assert self.response()[0] == 101

    def send(self, data: bytes, opcode: int = TEXT) -> None:
        size = bytes([0x80 | len(data)]) if len(data) < 126 else b"\xfe" + len(data).to_bytes(2)
        self.socket.sendall(bytes([0x80 | opcode]) + size + bytes(4) + data)  # a mask of zeros


@dataclass
class Response:
    headers: dict[bytes, bytes] = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)
    has_ended: bool = False


class Http2(Connection):
    """The server can send `window` bytes on each stream, which are never renewed."""

    def __init__(self, port: int, tls: ssl.SSLContext | None, window: int = 1 << 30) -> None:
        super().__init__(port, tls)
        self._responses: dict[int, Response] = defaultdict(Response)
        self._decoder = HeaderDecoder(checks_requests=False)
        self._last_stream = -1
        self._output = [frames.PREFACE]
        self._emit(frames.SETTINGS, 0, 0, struct.pack(">HI", 4, window))
        self._emit(frames.WINDOW_UPDATE, 0, 0, frames.U32.pack(1 << 30))

    def request(self, line: str, body: bytes, headers: dict[str, str], *, end: bool = True) -> int:
        """Queue a request, and return its stream."""
        verb, path = line.split()
        fields = {":method": verb, ":scheme": "https", ":path": path, ":authority": "127.0.0.1"}
        pairs = (fields | headers).items()
        block = b"".join(literal(name.encode(), value.encode()) for name, value in pairs if value)
        self._last_stream += 2
        self._output.append(frames.header_frames(self._last_stream, block, end=False))
        self.send(self._last_stream, body, end=end)
        return self._last_stream

    def send(self, stream: int, data: bytes, *, end: bool = False) -> None:
        for start in range(0, len(data) or 1, frames.FRAME_BYTES_MAX):
            stop = start + frames.FRAME_BYTES_MAX
            flags = frames.END_STREAM if end and stop >= len(data) else 0
            self._emit(frames.DATA, flags, stream, data[start:stop])

    def start(self, method: str, request: Any, token: str = "", timeout: str = "") -> int:
        """Queue a gRPC call, and return its stream. `request` is a message, or the raw body."""
        descriptor = METHODS[method]
        return self.request(
            f"POST /{descriptor.containing_service.full_name}/{descriptor.name}",
            request if isinstance(request, bytes) else frame(request.SerializeToString()),
            {"content-type": "application/grpc", "token": token, "grpc-timeout": timeout},
            end=not descriptor.client_streaming,
        )

    def call(self, method: str, token: str = "", **fields: Any) -> Any:
        """Make a unary gRPC call."""
        response = self.wait(self.start(method, request_of(method, **fields), token))
        if response.headers.get(b"grpc-status") != b"0":
            raise CallError(f"{method}: {response.headers}")
        kind = GetMessageClass(METHODS[method].output_type)
        return kind.FromString(bytes(response.body[HEAD_BYTES:]))

    def cancel(self, stream: int) -> None:
        self._emit(frames.RST_STREAM, 0, stream, frames.U32.pack(ErrorCode.CANCEL))

    def wait(self, stream: int, *, for_end: bool = True) -> Response:
        """Send what is queued, and read until the stream ends, or else has some data."""
        self.flush()
        response = self._responses[stream]
        while not (response.has_ended or (response.body and not for_end)):
            self._read_frame()
        return self._responses.pop(stream)

    def flush(self) -> None:
        self.socket.sendall(b"".join(self._output))
        self._output.clear()

    def _emit(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        self._output.append(frames.frame(kind, flags, stream, payload))

    def _read_frame(self) -> None:
        high, low, kind, flags, stream = frames.FRAME_HEAD.unpack(self.read(frames.FRAME_HEAD.size))
        payload, response = self.read(high << 8 | low), self._responses[stream]
        if kind == frames.HEADERS:
            response.headers.update(self._decoder.decode(payload))
        elif kind == frames.DATA:
            response.body += payload
        if kind == frames.RST_STREAM or flags & frames.END_STREAM:
            response.has_ended = True
