"""Somebody without a login learns no more from us than from stock 3.6.

The requests are the seeds of the fuzzer: every method by gRPC and by the gateway, and the plain
endpoints of both ports.
"""

import http.client
import json
import socket
from collections.abc import Iterator
from contextlib import closing

import grpc
import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.interop.auth_matrix import ANSWER_S, Step, Target, secured
from tests.support.robustness.fuzz.requests import StrangerTarget, text_request
from tests.support.servers import Server

NO_USER = "etcdserver: user name is empty"
OTHER_WORDS = {
    # Stock ends these two streams without a message.
    "g/v3electionpb.Election/Observe": ("UNKNOWN", NO_USER),
    "jPOST /v3/election/observe": (500, {"error": {"code": 2, "message": NO_USER}}),
    # Stock has the same status, and gives no reason.
    "pPOST /members/promote/1": (500, f"{NO_USER}\n"),
}
"""Our refusals that differ from stock's."""
UNANSWERED = (b"g/etcdserverpb.Watch/", b"jPOST /v3/watch", b"rGET", b"rPRI", b"r\x16")
"""Seeds that stock gives no answer to: requests for progress, which have their own test, half a
request, HTTP/2 that does not acknowledge the settings, and TLS on a plain port."""


@pytest.fixture(scope="module")
def members() -> Iterator[list[tuple[Server, Target]]]:
    with secured("kvorum") as ours, secured("stock3.6") as theirs:
        yield [ours, theirs]


def by_grpc(target: Target, path: str, body: bytes) -> object:
    """The messages of the answer, or the refusal."""
    try:
        return list(target.channel.unary_stream(path)(body, timeout=ANSWER_S))
    except grpc.RpcError as error:
        return error.code().name, error.details()


def by_http(port: int, sent: bytes) -> object:
    """The status, and the text if it is a refusal."""
    with (
        socket.create_connection(("127.0.0.1", port), ANSWER_S) as client,
        http.client.HTTPResponse(client) as answer,
    ):
        client.sendall(sent)
        answer.begin()
        text = "" if answer.status == 200 else answer.read().decode()
    return answer.status, json.loads(text) if text.startswith("{") else text


def answers(server: Server, target: Target) -> dict[str, object]:
    found = {}
    for seed in StrangerTarget.seeds():
        if seed.startswith(UNANSWERED):
            continue
        head, _, body = seed.partition(b"\n")
        name = head.decode()
        kind, line = name[0], name[1:]
        if kind == "g":
            found[name] = by_grpc(target, line, body)
        else:
            port = server.peer_port if kind in "pP" else server.client_port
            found[name] = by_http(port, text_request(line, body) if kind in "jp" else seed[1:])
    return found


def test_unauthenticated_requests_are_rejected_as_in_stock(
    members: list[tuple[Server, Target]],
) -> None:
    ours, theirs = (answers(*member) for member in members)
    assert {name: told for name, told in ours.items() if told != theirs[name]} == OTHER_WORDS


def test_unauthenticated_watch_progress_reveals_only_header(
    members: list[tuple[Server, Target]],
) -> None:
    def watch(target: Target, request: rpc.WatchRequest) -> rpc.WatchResponse:
        path = "/etcdserverpb.Watch/Watch"
        answer = target.answer(
            Step("", path, request, rpc.WatchResponse, lambda r: r, streams=True)
        )
        assert isinstance(answer, rpc.WatchResponse), answer
        return answer

    (_, ours), (_, theirs) = members
    progress = watch(ours, rpc.WatchRequest(progress_request={}))
    refusal = watch(theirs, rpc.WatchRequest(create_request={"key": b"a1"}))
    assert progress == rpc.WatchResponse(header=progress.header, watch_id=-1)
    assert dict(progress.header.ListFields()).keys() == dict(refusal.header.ListFields()).keys()


def test_peer_port_promote_requires_root(members: list[tuple[Server, Target]]) -> None:
    for server, target in members:
        statuses = {
            "wrong.1": 500,
            "\xff": 500,
            target.token("both"): 500,
            target.token("root"): 404,
        }
        for token, status in statuses.items():
            connection = http.client.HTTPConnection(server.host, server.peer_port, ANSWER_S)
            with closing(connection):
                connection.request("POST", "/members/promote/1", headers={"Authorization": token})
                assert connection.getresponse().status == status
