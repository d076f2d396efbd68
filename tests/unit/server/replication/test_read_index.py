"""Linearizable reads that have to ask for an index first."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum.errors import CompactedError, RequestTimeoutError, StoppedError
from kvorum.server.server import EtcdServer
from tests.support.server.members import Clock, put, running
from tests.support.waiting import TIMEOUT_S


def ask(server: EtcdServer, answer: Callable[[Any], bytes]) -> asyncio.Future[bytes]:
    """A read that may not take the way of a member that is alone."""
    server.node.read_index_nowait = lambda: None
    future = server.reads.read(False, answer, None)
    assert isinstance(future, asyncio.Future)
    return future


def silence(server: EtcdServer) -> None:
    """Let no question for an index be answered."""
    server.node.read_rounds._request = lambda _: None


async def test_read_completes_after_read_index(server: EtcdServer) -> None:
    await put(server, b"a")
    asked = [ask(server, lambda _, n=n: b"%d" % n) for n in range(3)]  # type: ignore[misc]
    assert await asyncio.wait_for(asyncio.gather(*asked), TIMEOUT_S) == [b"0", b"1", b"2"]
    assert server.node.read_rounds.count == 1


async def test_read_waits_for_applied_index(server: EtcdServer) -> None:
    await put(server, b"first")
    target = server.state.applied.index + 2
    server.node.read_index_nowait = lambda: target
    seen = server.reads.read(False, lambda _: b"%d" % server.state.applied.index, None)
    assert isinstance(seen, asyncio.Future)
    await put(server, b"a")
    assert not seen.done()
    await put(server, b"b")
    assert await seen == b"%d" % target


async def test_read_error_reaches_caller(server: EtcdServer) -> None:
    with pytest.raises(CompactedError):
        await asyncio.wait_for(ask(server, Mock(side_effect=CompactedError)), TIMEOUT_S)
    await put(server, b"a")  # the member goes on


async def test_cancelled_read_is_not_computed(server: EtcdServer) -> None:
    answer = Mock(return_value=b"")

    given_up, kept = ask(server, answer), ask(server, lambda _: b"kept")
    given_up.cancel()
    assert await asyncio.wait_for(kept, TIMEOUT_S) == b"kept"
    answer.assert_not_called()


@pytest.mark.pure
@pytest.mark.parametrize("leader", [True, False])
async def test_unanswered_read_times_out_and_is_counted(
    leader: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()
    monkeypatch.setattr("kvorum.server.replication.read_index.monotonic_s", clock)
    async with running(tmp_path) as server:
        silence(server)
        future = ask(server, lambda _: b"")
        timeout_s = server.options.request_timeout_s
        server.reads.expire(clock() + timeout_s - 0.001)
        assert not future.done()
        if not leader:
            server.node.raw.raft.lead = 0
        server.reads.expire(clock() + timeout_s + 0.001)
        with pytest.raises(RequestTimeoutError):
            await asyncio.wait_for(future, TIMEOUT_S)
        counters = server.counters
        assert (counters.slow_reads, counters.reads_failed) == ((1, 0) if leader else (0, 1))


@pytest.mark.pure
async def test_stop_fails_waiting_reads(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        silence(server)
        future = ask(server, lambda _: b"")
    with pytest.raises(StoppedError):
        await future
    with pytest.raises(StoppedError):
        ask(server, lambda _: b"")
