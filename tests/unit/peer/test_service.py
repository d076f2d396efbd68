"""The peer port and senders that are none of ours, or talk nonsense."""

import asyncio
from itertools import pairwise
from typing import Any
from urllib.parse import urlsplit

import pytest

from kvorum.config.config import Config
from kvorum.peer.http import PeerConnection
from kvorum.peer.metrics import peer_values
from kvorum.peer.options import PeerOptions, request_headers
from kvorum.proto.raftpb import Message, MessageType
from tests.support.waiting import async_wait_until
from tests.unit.peer.test_snapshots import snapshot
from tests.unit.peer.test_transport import connect
from tests.unit.peer.transports import CLUSTER_ID, WAIT_S, A, B, Endpoint, wait_active

STRANGER = 0xD
OURS, THEIRS = CLUSTER_ID, 0xBEEF


async def post(
    side: Endpoint, *more: tuple[str, str], cluster_id: int = OURS, body: bytes = b""
) -> int:
    """POST /raft as the stranger. Returns the status."""
    options = PeerOptions(config=Config(), member_id=STRANGER, cluster_id=cluster_id)
    connection = PeerConnection(side.url, dial_timeout_s=WAIT_S, io_timeout_s=WAIT_S)
    try:
        head = [*request_headers(options), *more]
        return (await connection.request("POST", "/raft", head, body)).status
    finally:
        connection.close()


def shown(side: Endpoint) -> dict[str, Any]:
    values = peer_values(side.transport, side.service.metrics)
    return {name.removeprefix("etcd_network_"): value for name, value in values.items()}


def told_of(side: Endpoint, text: str) -> list[str]:
    lines = (f"{event.message} {dict(event.fields)}" for event in side.log)
    return [line for line in lines if text in line]


async def test_cluster_id_mismatch_is_logged_until_accepted() -> None:
    line = "request sent was ignored due to cluster ID mismatch"
    async with Endpoint(A) as a:
        for _ in range(3):
            assert await post(a, cluster_id=THEIRS) == 412
        (told,) = told_of(a, line)
        assert f"'remote-peer-id': '{STRANGER:x}'" in told
        assert "'remote-peer-cluster-id': 'beef'" in told
        assert f"'local-member-cluster-id': '{OURS:x}'" in told
        message = Message(MessageType.VOTE, A, STRANGER, 1).encode(legacy_snapshot_field=True)
        assert await post(a, body=message) == 204
        assert await post(a, cluster_id=THEIRS) == 412
        assert len(told_of(a, line)) == 2


@pytest.mark.parametrize("url", ["http://[::1", "ftp://127.0.0.1:1", "http://127.0.0.1", "x"])
async def test_sender_without_url_is_not_added_as_remote(a: Endpoint, url: str) -> None:
    assert await post(a, ("X-PeerURLs", url), body=b"\xff") == 400
    assert a.transport._remotes == {}
    assert await post(a, ("X-PeerURLs", "http://127.0.0.1:1"), body=b"\xff") == 400
    assert list(a.transport._remotes) == [STRANGER]


@pytest.mark.parametrize("body", [b"[" * 60_000, b'{"revision":' + b"9" * 50_000, b"\xff", b"NaN"])
async def test_invalid_json_request_is_rejected(a: Endpoint, body: bytes) -> None:
    connection = PeerConnection(a.url, dial_timeout_s=WAIT_S, io_timeout_s=WAIT_S)
    answer = await connection.request("GET", "/members/hashkv", body=body)
    connection.close()
    assert (answer.status, answer.text) == (400, "error unmarshalling request")


async def test_bytes_failures_and_snapshots_are_counted_by_peer(a: Endpoint, b: Endpoint) -> None:
    await connect(a, b)
    a.transport.send([Message(MessageType.VOTE, B, A, 1, context=b"x" * 1000)])
    await async_wait_until(lambda: b.port.messages)
    sent, received = shown(a), shown(b)
    assert sent["known_peers"] == {("a", "a"): 1, ("a", "b"): 1}
    assert sent["active_peers"] == {("a", "b"): 1}
    assert 1000 < sent["peer_sent_bytes_total"][("b",)] < 2000
    assert 1000 < received["peer_received_bytes_total"][("a",)] < 2000
    assert sent["peer_sent_failures_total"] == {}
    a.port.database = [b"data"]
    a.transport.send([snapshot()])
    await async_wait_until(lambda: a.port.snapshots == [(B, True)])
    assert shown(a)["snapshot_send_success"] == {("b",): 1}
    assert shown(b)["snapshot_receive_success"] == {("a",): 1}
    assert shown(b)["snapshot_receive_inflights_total"] == {("a",): 0}
    b.port.fails_with = OSError("disk full")
    a.transport.send([snapshot()])
    await async_wait_until(lambda: a.port.snapshots[1:] == [(B, False)])
    assert shown(a)["snapshot_send_failures"] == {("b",): 1}
    assert shown(b)["snapshot_receive_failures"] == {("a",): 1}
    a.transport.remove_peer(B)
    assert shown(a)["known_peers"] == {("a", "a"): 1}


async def test_invalid_message_is_counted_only_for_a_member(a: Endpoint) -> None:
    assert await post(a, body=b"\xff") == 400
    assert shown(a)["peer_received_failures_total"] == {}
    a.transport.add_peer(STRANGER, ["http://127.0.0.1:1"])
    assert await post(a, body=b"\xff") == 400
    assert shown(a)["peer_received_failures_total"] == {(f"{STRANGER:x}",): 1}


async def test_snapshot_is_in_flight_until_its_request_ends(a: Endpoint, b: Endpoint) -> None:
    await connect(a, b)
    head = "".join(f"{name}: {value}\r\n" for name, value in request_headers(a.transport.options))
    _, writer = await asyncio.open_connection(*urlsplit(b.url).netloc.split(":"))
    writer.write(f"POST /raft/snapshot HTTP/1.1\r\nHost: b\r\n{head}".encode())
    writer.write(b"Content-Length: 99\r\n\r\n")
    await async_wait_until(lambda: shown(b)["snapshot_receive_inflights_total"] == {("a",): 1})
    writer.close()
    await async_wait_until(lambda: shown(b)["snapshot_receive_inflights_total"] == {("a",): 0})


async def test_sent_bytes_survive_stream_replacement(a: Endpoint, b: Endpoint) -> None:
    await connect(a, b)
    told = []
    for number in range(1, 4):
        a.transport.send([Message(MessageType.VOTE, B, A, number, context=b"x" * 1000)])
        await async_wait_until(lambda number=number: len(b.port.messages) == number)
        told.append(shown(a)["peer_sent_bytes_total"][("b",)])
        b.transport.remove_peer(A)
        await async_wait_until(lambda: not a.transport.peer(B)._writers)
        b.add_peer(a)
        await wait_active(a, b)
    assert told[0] > 1000
    assert all(later > earlier + 1000 for earlier, later in pairwise(told))


async def test_peer_status_logs_match_stock() -> None:
    dead, other = "http://127.0.0.1:1", "http://127.0.0.1:2"
    async with Endpoint(A) as a:
        a.transport.add_peer(B, [dead])
        refused = f"{dead}: dial tcp 127.0.0.1:1: connect: connection refused"
        await async_wait_until(lambda: told_of(a, refused))
        a.transport.update_peer(B, [other])
        a.transport.remove_peer(B)
        known = f"'remote-peer-id': 'b', 'remote-peer-urls': ['{dead}']"
        assert told_of(a, f"added remote peer {{'local-member-id': 'a', {known}}}")
        assert told_of(a, "updated remote peer")
        assert told_of(a, f"'updated-remote-peer-id': 'b', 'updated-remote-peer-urls': ['{other}']")
        assert told_of(a, "removed remote peer")
        assert told_of(a, "'removed-remote-peer-id': 'b'")


async def test_stream_for_another_member_id_is_logged_once() -> None:
    options = PeerOptions(config=Config(), member_id=B, cluster_id=OURS)
    head = [*request_headers(options), ("X-Raft-To", f"{STRANGER:x}")]
    async with Endpoint(A) as a, Endpoint(B) as b:
        a.transport.add_peer(B, [b.url])
        for _ in range(2):
            connection = PeerConnection(a.url, dial_timeout_s=WAIT_S, io_timeout_s=WAIT_S)
            assert (await connection.open(f"/raft/stream/message/{B:x}", head)).status == 412
            connection.close()
        assert len(told_of(a, "ignored streaming request; ID mismatch")) == 1
