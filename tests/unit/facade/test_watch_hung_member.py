"""A running watch leaves a member on which a request has failed, but only if that is hung."""

import pytest

from kvorum import AsyncEtcd, ClientOptions, DeadlineExceededError, Etcd
from kvorum.client.watch_stream import WatchStream
from tests.support.waiting import async_wait_until
from tests.unit.client.calls.test_balancer import Link

HOUR_S = 3600


async def test_watch_leaves_a_member_that_a_request_found_hung(etcd: Etcd, endpoint: str) -> None:
    options = ClientOptions(keepalive_time_s=HOUR_S, read_attempt_s=0.2, round_robin=False)
    address = endpoint.removeprefix("http://")
    async with Link(address) as link, AsyncEtcd(link.endpoint, options=options) as client:
        watch = await client.watch("a")
        client.client.transport.use_endpoints([link.endpoint, address])
        link.is_up.clear()
        with pytest.raises(DeadlineExceededError):
            await client.put("b", "", timeout_s=0.1)
        etcd.put("a", "1")
        assert (await watch.poll(30)).value == "1"
        link.is_up.set()


async def test_watch_stays_on_a_member_that_responds(
    etcd: Etcd, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    probes, responds = [], WatchStream._responds

    async def record(*arguments) -> bool:
        probes.append(await responds(*arguments))
        return probes[-1]

    monkeypatch.setattr(WatchStream, "_responds", record)
    async with AsyncEtcd(endpoint, options=ClientOptions(read_attempt_s=30)) as client:
        watch, ring = await client.watch("a"), client.client.transport.ring
        created = watch._watcher.first_response
        ring.replace([endpoint, endpoint.removeprefix("http://")])
        ring.failed(ring.current)
        await async_wait_until(lambda: probes == [True])
        etcd.put("a", "1")
        assert (await watch.poll(30)).value == "1"
        assert watch._watcher.first_response is created
