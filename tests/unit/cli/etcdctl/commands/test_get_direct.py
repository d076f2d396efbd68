"""A plain `get` asks without the client library, and with it whenever that does not go well."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import pytest

from kvorum.cli.etcdctl.commands.get_client import request_of
from kvorum.cli.etcdctl.commands.get_wire import BY_HAND_BYTES_MAX, encode_request, keys_and_values
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import RangeResponse, ResponseHeader
from tests.runbook.commands import etcdctl, output_of
from tests.servers import Server, start_server
from tests.unit.cli.shared.test_imports import imported_by

LIBRARY = "--max-recv-bytes=100000000"
"""What only the client library can do."""
SETTINGS = b"\0\0\0\4\0\0\0\0\0"
RESET = b"\0\0\4\3\0\0\0\0\1\0\0\0\7"
HALF = SETTINGS + b"\0\0\1\1\4\0\0\0\1\x88" + b"\0\0\7\0\0\0\0\0\1" + b"\0\0\0\0\x09\x12\x07"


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
                seen.append(client)
                if len(seen) == 1:
                    first(client)
                    continue
                host, port = server.target.split(":")
                member = socket.create_connection((host, int(port)))
                for ends in ((client, member), (member, client)):
                    threading.Thread(target=pipe, args=ends, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, args=(listener,), daemon=True)
        thread.start()
        yield f"127.0.0.1:{listener.getsockname()[1]}", seen
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()
    for connection in seen:
        connection.close()


def answering(data: bytes) -> Callable[[socket.socket], None]:
    def answer(connection: socket.socket) -> None:
        connection.recv(65_536)
        connection.sendall(data)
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
def test_what_goes_wrong_is_asked_again(
    server: Server, first: Callable[[socket.socket], None]
) -> None:
    with spoiled(server, first) as (address, seen):
        assert output_of(f"--endpoints={address}", "get", "a") == "a\nvalue of a\n"
        assert len(seen) == 2


def test_a_good_answer_needs_one_connection_and_no_client_library(server: Server) -> None:
    imported = imported_by("etcdctl", f"--endpoints={server.target}", "get", "a")
    assert "kvorum.cli.etcdctl.commands.get_direct" in imported
    assert not imported & {"asyncio", "dataclasses", "google", "grpc", "json", "kvorum.client"}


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
def test_the_answer_is_that_of_the_client_library(server: Server, words: tuple[str, ...]) -> None:
    at = f"--endpoints={server.target}"
    direct, library = (etcdctl(at, *flags, "get", *words) for flags in ((), (LIBRARY,)))
    assert (direct.returncode, direct.stdout) == (library.returncode, library.stdout)
    assert direct.stderr.splitlines()[-1:] == library.stderr.splitlines()[-1:]


def test_time_that_was_spent_on_a_silent_member_counts(server: Server) -> None:
    def only_settings(connection: socket.socket) -> None:
        connection.sendall(SETTINGS)

    with spoiled(server, only_settings) as (address, seen):
        done = etcdctl(f"--endpoints={address}", "--command-timeout=1s", "get", "a")
        assert done.returncode == 1
        assert "context deadline exceeded" in done.stderr
        assert len(seen) >= 1


def test_requests_and_responses_are_those_of_the_message_classes() -> None:
    fields = {"key": b"k" * 200, "range_end": b"", "limit": 2**40, "revision": -1, "keys_only": 1}
    fields |= {"count_only": 0, "max_create_revision": 5}
    assert encode_request(fields) == request_of(fields).SerializeToString()
    kvs = [KeyValue(key=b"a", value=b"", lease=-5, mod_revision=2**50), KeyValue(value=b"x" * 300)]
    response = RangeResponse(header=ResponseHeader(revision=7), kvs=kvs, more=True, count=2**33)
    found = list(keys_and_values(response.SerializeToString()))
    assert found == [(kv.key, kv.value) for kv in kvs]
