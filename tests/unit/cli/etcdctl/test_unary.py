"""The commonest commands ask without the client library, which continues after a failure."""

import random
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from kvorum.cli.etcdctl import wire
from kvorum.cli.etcdctl.wire import BY_HAND_BYTES_MAX
from kvorum.client.calls import methods
from kvorum.errors import StatusError
from tests.support.certificates import Certificates
from tests.support.commands import etcdctl, output_of
from tests.support.programs import run_program
from tests.support.servers import Server, start_server
from tests.support.waiting import wait_until
from tests.unit.cli.shared.test_program_imports import imported_by

LIBRARY = "--max-recv-bytes=100000000"
"""What only the client library can do."""
NO_FALLBACK = "from kvorum.client.calls import blocking; blocking.OPTIONAL_STEP_TIMEOUT_S = 3600"
"""With `LONG_TIMEOUTS`, it keeps a stalled machine from handing the call to the library."""
LONG_TIMEOUTS = ("--dial-timeout=1h", "--command-timeout=1h")
SETTINGS = b"\0\0\0\4\0\0\0\0\0"
RESET = b"\0\0\4\3\0\0\0\0\1\0\0\0\7"
HEADERS = b"\0\0\x14\1\4\0\0\0\1\x88\x0f\x10\x10application/grpc"
HALF = SETTINGS + HEADERS + b"\0\0\7\0\0\0\0\0\1" + b"\0\0\0\0\x09\x12\x07"


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with start_server() as server:
        at = f"--endpoints={server.target}"
        for key in ("a", "b", "c"):
            output_of(at, "put", key, f"value of {key}")
        output_of(at, "put", "big", stdin=b"v" * (2 * BY_HAND_BYTES_MAX))
        yield server


@contextmanager
def spoiled(server: Server, first: Callable[[socket.socket], None]) -> Iterator[tuple[str, list]]:
    """An address whose first connection is given to `first`; later ones lead to the server.

    Yields the address and, once they were made, the connections.
    """
    seen: list[socket.socket] = []

    def pipe(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65_536):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def serve(listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                client, _ = listener.accept()
                seen.append(stack.enter_context(client))
                if len(seen) == 1:
                    first(client)
                    continue
                host, port = server.target.split(":")
                member = stack.enter_context(socket.create_connection((host, int(port))))
                for ends in ((client, member), (member, client)):
                    threading.Thread(target=pipe, args=ends, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack:
        thread = threading.Thread(target=serve, args=(listener,), daemon=True)
        thread.start()
        yield f"127.0.0.1:{listener.getsockname()[1]}", seen
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()


def answering(data: bytes, requests: list[bytes] | None = None) -> Callable[[socket.socket], None]:
    requests = [] if requests is None else requests

    def answer(connection: socket.socket) -> None:
        connection.recv(65_536)
        if data.startswith(SETTINGS):
            connection.sendall(SETTINGS)
            received = b""
            while b"/etcdserverpb." not in received:
                if not (more := connection.recv(65_536)):
                    return
                received += more
            requests.append(received)
        connection.sendall(data.removeprefix(SETTINGS))
        connection.shutdown(socket.SHUT_RDWR)

    return answer


@pytest.mark.parametrize(
    "first",
    [
        answering(b""),
        answering(b"HTTP/1.1 400 Bad Request\r\n\r\n"),
        answering(SETTINGS + RESET),
        answering(HALF),
        lambda connection: None,
    ],
    ids=["closed", "no HTTP/2", "reset", "half an answer", "silent"],
)
def test_failed_read_is_retried_by_the_library(
    server: Server, first: Callable[[socket.socket], None]
) -> None:
    with spoiled(server, first) as (address, seen):
        assert output_of(f"--endpoints={address}", "get", "a") == "a\nvalue of a\n"
        assert len(seen) == 2


@pytest.mark.parametrize("first", [SETTINGS + RESET, b""], ids=["refused", "closed"])
def test_unprocessed_write_is_retried(server: Server, first: bytes) -> None:
    with spoiled(server, answering(first)) as (address, seen):
        assert output_of(f"--endpoints={address}", "put", "z", "1") == "OK\n"
        assert len(seen) == 2


@pytest.mark.parametrize("line", ["put z 2", "del z"])
def test_write_with_unknown_outcome_is_not_retried(server: Server, line: str) -> None:
    requests: list[bytes] = []
    program = f"{NO_FALLBACK}; from kvorum.cli.etcdctl import main; main()"
    command = [sys.executable, "-c", program, *LONG_TIMEOUTS]
    with spoiled(server, answering(HALF, requests)) as (address, seen):
        done = run_program(*command, f"--endpoints={address}", *line.split())
    assert requests
    assert (done.returncode, len(seen)) == (1, 1)
    assert done.stderr.endswith("Error: connection closed\n")


def test_unanswered_lookup_delays_neither_the_command_nor_its_exit(server: Server) -> None:
    silent_once = (
        "import _socket, time; real = _socket.getaddrinfo; _socket.getaddrinfo = "
        "lambda *_: (setattr(_socket, 'getaddrinfo', real), time.sleep(3600))"
    )
    words = f"--endpoints={server.target}", "get", "a"
    assert "asyncio" in imported_by("etcdctl", *LONG_TIMEOUTS, *words, prelude=silent_once)


@pytest.mark.parametrize(
    "line", ["get a", "put z 1", "del z", "member list", "endpoint health", "alarm list"]
)
def test_successful_call_needs_no_slow_import(server: Server, line: str) -> None:
    slow = {"asyncio", "dataclasses", "google", "json", "logging", "ssl", "urllib"}
    slow |= {"contextlib", "csv", "selectors", "socket", "typing"}
    words = f"--endpoints={server.target}", *line.split()
    assert not imported_by("etcdctl", *LONG_TIMEOUTS, *words, prelude=NO_FALLBACK) & slow


@pytest.mark.parametrize(
    ("line", "prints_messages"),
    [
        ("get a -w json", True),
        ("get a -w fields", True),
        ("get a -w protobuf", True),
        ("get big", True),
        ("member list -w table", False),
        ("endpoint status --cluster -w table", False),
        ("endpoint hashkv -w table", False),
        ("endpoint health -w table", False),
    ],
)
def test_few_successful_calls_need_no_event_loop(
    server: Server, line: str, prints_messages: bool
) -> None:
    words = f"--endpoints={server.target}", *line.split()
    imported = imported_by("etcdctl", *LONG_TIMEOUTS, *words, prelude=NO_FALLBACK)
    assert not imported & {"asyncio", "dataclasses", "logging", "ssl"}
    assert ("google" in imported) == prints_messages


@pytest.mark.parametrize("first", [HALF, b""], ids=["failed attempt", "failed dial"])
def test_library_continues_a_command_from_the_call_that_failed(
    server: Server, first: bytes
) -> None:
    with spoiled(server, answering(first)) as (address, seen):
        endpoints = [server.target, address, server.target]
        lines = output_of(f"--endpoints={','.join(endpoints)}", "endpoint", "status").splitlines()
        assert [line.split(", ")[0] for line in lines] == endpoints
        assert len(seen) == 2


def test_call_with_certificates_needs_no_slow_import(tmp_path: Path) -> None:
    certs = Certificates(tmp_path)
    flags = [f"--cert-file={certs.server.cert}", f"--key-file={certs.server.key}"]
    flags.append(f"--trusted-ca-file={certs.ca}")
    files = f"--cacert={certs.ca}", f"--cert={certs.client.cert}", f"--key={certs.client.key}"
    with start_server(extra_flags=flags, client_schemes=("http", "https")) as server:
        words = f"--endpoints=https://{server.target}", *files, "get", "a"
        imported = imported_by("etcdctl", *LONG_TIMEOUTS, *words, prelude=NO_FALLBACK)
    assert "ssl" in imported
    assert not imported & {"asyncio", "dataclasses", "datetime", "ipaddress", "pathlib", "typing"}


@pytest.mark.parametrize(
    "words",
    [
        ("a",),
        ("none",),
        ("", "--prefix"),
        ("b", "--from-key", "--limit=1"),
        ("a", "c", "--order=DESCEND", "--print-value-only"),
        ("a", "--hex", "--keys-only"),
        ("", "--prefix", "--sort-by=MODIFY", "--min-mod-rev=3", "--consistency=s"),
        ("big",),
        ("a", "--rev=100"),
        ("a", "--rev=-1"),
        ("a", "--count-only"),
    ],
    ids=" ".join,
)
def test_output_matches_the_client_library(server: Server, words: tuple[str, ...]) -> None:
    at = f"--endpoints={server.target}"
    direct, library = (etcdctl(at, *flags, "get", *words) for flags in ((), (LIBRARY,)))
    assert (direct.returncode, direct.stdout) == (library.returncode, library.stdout)
    assert direct.stderr.splitlines()[-1:] == library.stderr.splitlines()[-1:]


def test_silent_member_uses_up_command_timeout(server: Server) -> None:
    def only_settings(connection: socket.socket) -> None:
        connection.sendall(SETTINGS)

    with spoiled(server, only_settings) as (address, seen):
        done = etcdctl(f"--endpoints={address}", "--command-timeout=1s", "get", "a")
        assert done.returncode == 1
        assert "context deadline exceeded" in done.stderr
        wait_until(lambda: seen)


def fill(message: Any, rng: random.Random) -> Any:
    """Set random fields of a message."""
    for field in message.DESCRIPTOR.fields:
        for _ in range(rng.randrange(3)):
            target = getattr(message, field.name)
            if field.type == field.TYPE_MESSAGE:
                fill(target.add() if field.is_repeated else target, rng)
                continue
            value = {
                field.TYPE_BYTES: rng.randbytes(rng.choice((0, 1, 200))),
                field.TYPE_STRING: rng.choice(("", "a", "é" * 100)),
                field.TYPE_INT64: rng.choice((0, 1, -1, 2**63 - 1)),
                field.TYPE_UINT64: rng.getrandbits(64),
            }.get(field.type, rng.randrange(2))
            if field.is_repeated:
                target.append(value)
            else:
                setattr(message, field.name, value)
    return message


def printed(message: Any, schema: wire.Schema) -> list[object]:
    """Return the values of the fields in `schema`."""
    values: list[object] = []
    for name, kind in schema.values():
        value = getattr(message, name)
        if isinstance(kind, dict):
            values.append((message.HasField(name), printed(value, kind)))
        elif isinstance(kind, list):
            values.append([one if kind == [str] else printed(one, kind[0]) for one in value])
        else:
            values.append(value)
    return values


@pytest.mark.parametrize(
    "rpc",
    [rpc for rpc in vars(wire).values() if isinstance(rpc, wire.Rpc)],
    ids=lambda rpc: rpc.name,
)
def test_hand_written_codec_matches_protobuf(rpc: wire.Rpc) -> None:
    rng, method = random.Random(rpc.name), getattr(methods, rpc.name)
    assert (rpc.path, rpc.is_read) == (method.path, method.is_read)
    for _ in range(200):
        request, response = fill(method.request(), rng), fill(method.response(), rng)
        fields = {name: getattr(request, name) for name in rpc.request}
        assert rpc.encode(fields) == method.request(**fields).SerializeToString()
        data = response.SerializeToString()
        assert printed(rpc.decode(data), rpc.response) == printed(response, rpc.response)
        with suppress(StatusError):
            rpc.decode(data[: rng.randrange(len(data) + 1)] + rng.randbytes(rng.randrange(4)))
