"""What anybody can send to a member that runs: to its port for clients, with TLS and without, and
to the one for members.

An input has a letter for its kind, a path, and a body that the target wraps, so that damage gets
behind the framing; or it is all bytes of a connection. A bug is: the member ends, logs an error,
does not answer others any more, grows, or tells a secret.
"""

import atexit
import json
import re
import socket
import ssl
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, Final

import hpack
from google.protobuf.json_format import MessageToJson

from kvorum.http2.frames import PREFACE
from kvorum.proto.versions import DEFAULT_SERVER_VERSION
from kvorum.rpc.gateway.routes import routes
from tests.support.certificates import Certificates
from tests.support.robustness.fuzz.harness import damage_bytes, masked
from tests.support.rpc.peer import DATA, HEADERS, PING, SETTINGS, grpc_frame, http2_frame
from tests.support.servers import Server, start_server

ANSWER_S: Final = 0.05
"""Some inputs have no answer: half a request, a watch."""
ANSWER_BYTES_MAX: Final = 1 << 20
ANSWER_S_MAX: Final = 0.5
"""Some answers go on for ever: a stream between members."""
ANSWERS_S_MAX: Final = 120.0
"""For hours the fuzzer and its members run at the lowest priority."""
LOOKS_EVERY: Final = 100
"""Inputs between two looks at how the member is."""
MEMORY_BYTES_MAX: Final = 300 << 20
"""Of a member with next to no data."""
LOG_SIGNS: Final = ('"level":"error"', '"level":"panic"', '"level":"fatal"', "Traceback")
SECRET: Final = "c2VjcmV0"
"""In JSON: a key, its value, and a password."""
OUTCOME_CHARS: Final = 80
"""What comes behind that is from the input."""
ENDING: Final = ("/cluster/member/", "/maintenance/alarm")
"""Left out while anybody may: one more member is a majority lost, and an alarm stops writes."""
END: Final = http2_frame(PING, 0, 0, b"the end.")
END_ANSWER: Final = http2_frame(PING, 1, 0, b"the end.")
PEER_PATHS: Final = (
    "POST /raft", "GET /raft/stream/message/1", "GET /raft/stream/msgapp/1", "POST /raft/snapshot",
    "GET /raft/probing", "GET /members", "POST /members/promote/1", "GET /members/hashkv",
    "POST /leases", "POST /leases/internal", "GET /downgrade/enabled", "GET /version",
)  # fmt: skip
CLIENT_PATHS: Final = (
    "GET /health", "GET /health?serializable=true&exclude=NOSPACE", "GET /readyz?verbose",
    "GET /livez/serializable_read", "GET /metrics", "GET /version", "GET /debug/vars",
    "PUT /config/local/log", "GET /debug/pprof/", "GET /v2/keys",
)  # fmt: skip
ROUTES: Final = routes(DEFAULT_SERVER_VERSION)


def sample(kind: Any, depth: int = 2) -> Any:
    """A message with something in every field."""
    message = kind()
    for field in message.DESCRIPTOR.fields:
        many = field.is_repeated
        if field.message_type is not None:
            if depth:
                made = sample(field.message_type._concrete_class, depth - 1)
                place = getattr(message, field.name)
                place.append(made) if many else place.CopyFrom(made)
            continue
        value = {field.CPPTYPE_STRING: b"k" if field.type == field.TYPE_BYTES else "k"}
        one = value.get(field.cpp_type, 1)
        getattr(message, field.name).append(one) if many else setattr(message, field.name, one)
    return message


def text_request(line: str, body: bytes, length: int | None = None) -> bytes:
    size = len(body) if length is None else length
    head = f"{line} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: {size}\r\n\r\n"
    return head.encode("latin-1") + body


def grpc_request(path: str, body: bytes) -> bytes:
    fields = [(":method", "POST"), (":scheme", "http"), (":path", path)]
    fields += [("content-type", "application/grpc"), ("te", "trailers")]
    headers = http2_frame(HEADERS, 4, 1, hpack.Encoder().encode(fields))
    return headers + http2_frame(DATA, 1, 1, grpc_frame(body)[:16_384])


class RequestTarget:
    """A member that lets everybody do everything."""

    name = "requests"
    secured = False

    def __init__(self) -> None:
        stack = ExitStack()
        atexit.register(stack.close)
        folder = Path(stack.enter_context(TemporaryDirectory()))
        certificates = Certificates(folder)
        pair = certificates.server
        flags = (f"--cert-file={pair.cert}", f"--key-file={pair.key}", "--log-level=debug")
        flags += (f"--trusted-ca-file={certificates.ca}", "--client-cert-auth", "--enable-pprof")
        self._server: Server = stack.enter_context(
            start_server(
                client_schemes=("http", "https"), extra_flags=flags, deadline_s=ANSWERS_S_MAX
            )
        )
        self._post("/kv/put", key=SECRET, value=SECRET)
        if self.secured:
            self._post("/auth/user/add", name="root", password=SECRET)
            self._post("/auth/user/grant", user="root", role="root")
            self._post("/auth/enable")
        self._log = stack.enter_context(self._server.log_path.open(errors="replace"))
        self._inputs = 0

    @classmethod
    def seeds(cls) -> list[bytes]:
        found = []
        for path, route in ROUTES.items():
            if path.startswith(ENDING) and not cls.secured:
                continue
            message = sample(route.request)
            found.append(b"g%b\n%b" % (route.grpc_path.encode(), message.SerializeToString()))
            found.append(b"jPOST /v3%b\n%b" % (path.encode(), MessageToJson(message).encode()))
        found += [b"j%b\n" % path.encode() for path in CLIENT_PATHS]
        found += [b"p%b\n{}" % path.encode() for path in PEER_PATHS]
        texts = [text_request("POST /v3/kv/range", b'{"key":"YQ=="}'), b"GET /version HTTP/1.0\r\n"]
        greeting = PREFACE + http2_frame(SETTINGS, 0, 0)
        frames = greeting + grpc_request("/etcdserverpb.KV/Range", b"\n\1a")
        found += [b"r" + one for one in (*texts, frames, hello("a"))]
        return [*found, b"P" + texts[0]]

    def mutate(self, data: bytes, other: bytes, rng: Random) -> bytes:
        head, line, body = data[:1], *self._parts(data)
        made = bytearray(body)
        for _ in range(rng.choice((1, 1, 2, 4))):
            if rng.randrange(6) == 0:
                made += self._parts(other)[1][: rng.randrange(1, 500)]
            else:
                damage_bytes(made, rng)
        if line and self.secured and rng.randrange(5) == 0:
            changed = bytearray(line)
            damage_bytes(changed, rng)
            line = bytes(changed).replace(b"\n", b"")
        return head + (line + b"\n" if head in b"gjp" else b"") + bytes(made[:20_000])

    @staticmethod
    def _parts(data: bytes) -> tuple[bytes, bytes]:
        """Path and body."""
        if data[:1] not in b"gjp":
            return b"", data[1:]
        line, _, body = data[1:].partition(b"\n")
        return line, body

    def run(self, data: bytes, scratch: Path) -> str:
        kind = data[:1]
        line, body = self._parts(data)
        text = line.decode("latin-1")
        if kind == b"g":
            sent = PREFACE + http2_frame(SETTINGS, 0, 0) + grpc_request(text, body) + END
        else:
            sent = text_request(text, body) if kind in b"jp" else body
        server = self._server
        answer = answer_of(server.peer_port if kind in b"pP" else server.client_port, sent)
        self._inputs += 1
        assert server.returncode is None, f"the member ended: {server.log_text()[-3000:]}"
        told = self._log.read()
        signs = [one for one in told.splitlines() if any(sign in one for sign in LOG_SIGNS)]
        assert not signs, signs[0][:2000]
        assert "Traceback" not in answer.decode("latin-1"), answer
        if self.secured:
            assert b"secret" not in answer, answer
            assert SECRET.encode() not in answer, answer
        if self._inputs % LOOKS_EVERY == 0:
            server.wait_ready(ANSWERS_S_MAX)
            assert server.memory_bytes() < MEMORY_BYTES_MAX, server.memory_bytes()
        return outcome_of(answer)

    def _post(self, path: str, **message: str) -> None:
        answer = self._server.request(f"/v3{path}", json.dumps(message), timeout_s=ANSWERS_S_MAX)
        assert answer.status == 200, answer.body


class StrangerTarget(RequestTarget):
    """A member with users, asked by somebody who is none."""

    name = "strangers"
    secured = True


def answer_of(port: int, sent: bytes) -> bytes:
    """All that comes back, soon."""
    answer = b""
    end_s = time.monotonic() + ANSWER_S_MAX
    with socket.create_connection(("127.0.0.1", port)) as client, suppress(OSError):
        client.settimeout(ANSWER_S)
        client.sendall(sent)
        while got := client.recv(65_536):
            answer += got
            if len(answer) > ANSWER_BYTES_MAX or time.monotonic() > end_s:
                break
            if END_ANSWER in answer:
                client.settimeout(ANSWER_S / 10)  # it has all; some answers take longer
    return answer


def hello(host: str = "localhost") -> bytes:
    """What a client with TLS says first."""
    outgoing = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=host)
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def outcome_of(answer: bytes) -> str:
    """What makes it another answer than those before."""
    if answer.startswith(b"HTTP/"):
        head, _, body = answer.partition(b"\r\n\r\n")
        said = head.split(b"\r\n")[0] + b" " + body[:100]
    else:
        said = b"".join(re.findall(rb"[ -~]{6,}", answer))
    return masked(said.decode("latin-1"), Path("/none"))[:OUTCOME_CHARS]
