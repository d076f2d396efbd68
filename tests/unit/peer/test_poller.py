"""Probes and version requests keep their connection."""

import asyncio
from contextlib import closing

import pytest

from kvorum.peer.api_client import HttpPeerApiClient
from kvorum.peer.http import PeerHttpError
from kvorum.peer.poller import Poller
from kvorum.peer.pool import PeerRequest
from kvorum.peer.prober import Prober
from kvorum.peer.urls import UrlPicker
from tests.support.server.fakes import recording_log
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.peer.test_pool import OPTIONS
from tests.unit.peer.transports import answer_head, fake_peer

BODY = b'{"Now":"2020-01-01T00:00:00Z"}'


class Peer:
    """Answers three requests on each connection, and closes it when it gets a fourth."""

    def __init__(self) -> None:
        self.answered_on: list[int] = []
        self.opened = self.closed = 0

    async def serve(
        self, _: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        number = self.opened = self.opened + 1
        try:
            for _request in range(3):
                self.answered_on.append(number)
                writer.write(answer_head("200 OK", [f"Content-Length: {len(BODY)}"]) + BODY)
                await reader.readuntil(b"\r\n\r\n")
        finally:
            self.closed += 1


async def test_probes_keep_their_connection_and_redial_silently(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("kvorum.peer.prober.INTERVAL_S", 0)
    peer, (log, events) = Peer(), recording_log()
    async with fake_peer(peer.serve) as url:
        prober = Prober(2, UrlPicker([url]), OPTIONS, log)
        await async_wait_until(lambda: len(peer.answered_on) >= 5)
        prober.stop()
        await async_wait_until(lambda: peer.closed == peer.opened)
    assert peer.answered_on[:5] == [1, 1, 1, 2, 2]
    assert "prober detected unhealthy status" not in events.messages


async def test_version_requests_keep_their_connection_until_the_client_closes() -> None:
    peer = Peer()
    async with fake_peer(peer.serve) as url:
        with closing(HttpPeerApiClient(OPTIONS, timeout_s=TIMEOUT_S)) as client:
            for _ in range(5):
                await client.versions([url])
            assert peer.answered_on == [1, 1, 1, 2, 2]
            await asyncio.gather(*(client.versions([url]) for _ in range(3)))
        await async_wait_until(lambda: peer.closed == peer.opened)


async def test_old_connection_is_closed_and_dialed_anew(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum.peer.poller.MAX_CONNECTION_AGE_S", 0.05)
    peer = Peer()
    async with fake_peer(peer.serve) as url:
        with closing(HttpPeerApiClient(OPTIONS, timeout_s=TIMEOUT_S)) as client:
            await client.versions([url])
            await async_wait_until(lambda: peer.closed)
            await client.versions([url])
    assert peer.answered_on == [1, 2]


async def test_silence_on_a_kept_connection_is_reported_without_a_second_wait() -> None:
    async def answer_once(
        _: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        writer.write(answer_head("200 OK", ["Content-Length: 0"]))
        await reader.read()

    request = PeerRequest("GET", "/version", (), b"")
    async with fake_peer(answer_once) as url:
        with closing(Poller(OPTIONS, TIMEOUT_S)) as poller:
            await poller.request(url, request)
            poller._io_timeout_s = 0.05
            with pytest.raises(PeerHttpError, match="timed out"):
                await poller.request(url, request)


async def test_round_trip_metric_follows_a_lasting_delay_but_not_one_late_probe() -> None:
    prober = Prober(2, UrlPicker(["http://127.0.0.1:1"]), OPTIONS, recording_log()[0])
    prober.stop()
    prober._note(0.25, 0)
    assert prober.round_trips_s.sum < 0.05
    for _ in range(99):
        prober._note(0.25, 0)
    assert 0.22 < prober.round_trips_s.sum / 100 < 0.25
