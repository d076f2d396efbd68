"""After `stop()`, no wait of the client lasts for a request's timeout, here ten minutes."""

import asyncio
import signal
from contextlib import AsyncExitStack

import pytest

from kvorum import AsyncEtcd, AsyncHold
from kvorum.client import ClientOptions, lease, patience
from kvorum.client.calls.methods import LEASE_REVOKE, TXN
from kvorum.client.calls.retry import Deadline
from kvorum.client.calls.transport import Transport
from kvorum.errors import NoLeaderError
from tests.support.servers import start_server
from tests.support.waiting import TIMEOUT_S, async_wait_until

PATIENT = ClientOptions(timeout_s=600, read_attempt_s=600)


@pytest.fixture(autouse=True)
def small_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(patience, "STOPPED_S_MAX", 0.05)


@pytest.mark.slow
async def test_stopped_leader_of_a_hung_cluster_leaves_all_its_blocks(monkeypatch, caplog) -> None:
    async def lead(_: AsyncHold) -> None:
        server.process.send_signal(signal.SIGSTOP)
        election.stop()

    monkeypatch.setattr(patience, "CLOSE_S_MIN", 0.05)
    monkeypatch.setattr(patience, "TOTAL_S", 0.1)
    with start_server(extra_flags=["--unsafe-no-fsync"]) as server:
        async with asyncio.timeout(TIMEOUT_S), AsyncExitStack() as stack:
            stack.callback(server.kill9)
            etcd = await stack.enter_async_context(AsyncEtcd(server.target, options=PATIENT))
            for name in "abc":
                await stack.enter_async_context(etcd.lock(name, ttl_s=600))
                await stack.enter_async_context(etcd.lease(600))
                registration = await stack.enter_async_context(etcd.register(name, "", ttl_s=600))
            election = etcd.election("e", "me", ttl_s=600)
            await election.run(lead)
            assert not await registration.update("draining")
    assert caplog.text.count("was not revoked, and will expire") == 10


async def test_close_repeats_a_revocation_that_was_lost(etcd, endpoint, monkeypatch) -> None:
    unary, lost = Transport.unary, []

    async def lose_first(self, method, request, **options):
        if method is LEASE_REVOKE and not lost:
            lost.append(request)
            await asyncio.Event().wait()
        return await unary(self, method, request, **options)

    monkeypatch.setattr(Transport, "unary", lose_first)
    monkeypatch.setattr(patience, "CLOSE_S_MIN", TIMEOUT_S)
    async with AsyncEtcd(endpoint, options=PATIENT) as client:
        async with client.lock("job", ttl_s=600):
            client.election("e", "me").stop()
        assert etcd.count("job/") == 1
    assert (len(lost), etcd.count("job/")) == (1, 0)


async def test_close_waits_for_an_overdue_revocation(etcd, endpoint, monkeypatch, caplog) -> None:
    unary = Transport.unary

    async def refuse_until_closed(self, method, request, **options):
        if method is LEASE_REVOKE and not client._context.is_closed:
            raise NoLeaderError
        return await unary(self, method, request, **options)

    monkeypatch.setattr(Transport, "unary", refuse_until_closed)
    monkeypatch.setattr(lease, "Deadline", lambda _: Deadline(0))
    monkeypatch.setattr(patience, "CLOSE_S_MIN", TIMEOUT_S)
    async with AsyncEtcd(endpoint, options=PATIENT) as client, client.lock("job", ttl_s=600):
        pass
    assert "will be revoked when the cluster is back" in caplog.text
    assert etcd.count("job/") == 0


async def test_update_that_gave_up_behind_a_slow_write_is_not_lost(client, monkeypatch) -> None:
    unary, arrived, may_pass = Transport.unary, asyncio.Event(), asyncio.Event()

    async def delay(self, method, request, **options):
        if method is TXN:
            arrived.set()
            await may_pass.wait()
        return await unary(self, method, request, **options)

    async def is_written() -> bool:
        return await client.get("k") == "new"

    async with client.register("k", "old") as registration:
        monkeypatch.setattr(Transport, "unary", delay)
        await client.delete("k")
        await arrived.wait()
        client.election("e", "me").stop()
        assert not await registration.update("new")
        may_pass.set()
        await async_wait_until(is_written)
