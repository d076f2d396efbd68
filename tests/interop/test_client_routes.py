"""`Etcd` against each server version: directly, through nginx and through HAProxy."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

from kvorum import Etcd, Event, LockLostError, LockTimeoutError
from kvorum.errors import LeaseNotFoundError
from tests.cluster import start_member, wait_for
from tests.interop.balancers import start_balancer

WAIT_S = 30.0


@pytest.fixture(scope="module", params=["stock3.4", "stock3.5", "stock3.6", "stock3.7", "kvorum"])
def target(request: pytest.FixtureRequest) -> Iterator[str]:
    with start_member(request.param, "--heartbeat-interval=10", "--election-timeout=100") as server:
        yield server.target


@pytest.fixture(params=["direct", "nginx", "haproxy"])
def etcd(request: pytest.FixtureRequest, target: str, tmp_path) -> Iterator[Etcd]:
    is_direct = request.param == "direct"
    route = nullcontext(target) if is_direct else start_balancer(request.param, target, tmp_path)
    with route as endpoint, Etcd(endpoint, timeout_s=WAIT_S) as etcd:
        etcd.delete_prefix("")
        yield etcd


def check_keys(etcd: Etcd) -> None:
    large = "x" * 1_000_000  # exceeds every flow control window
    with etcd.watch("large") as watch:
        revision = etcd.put("large", large)
        assert etcd.get("large") == large
        assert watch.poll(WAIT_S) == Event("large", large, False, revision)
    t = etcd.transactions
    result = etcd.transaction([t.mod("large") == revision], [t.put("a", "1"), t.get("a")])
    assert result.succeeded
    assert result.entries[0].value == "1"
    assert not etcd.replace("a", "0", "2")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: etcd.update("a", lambda old: str(int(old) + 1)), range(8)))
    assert etcd.get("a") == "9"


def check_leases(etcd: Etcd) -> None:
    with etcd.watch_prefix("workers/") as watch:
        with etcd.lease(60) as lease:
            revision = etcd.put("workers/a", "up", lease=lease)
            assert lease.is_alive
            assert 0 < lease.remaining_ttl_s() <= 60
        assert watch.poll(WAIT_S) == Event("workers/a", "up", False, revision)
        assert watch.poll(WAIT_S) == Event("workers/a", "", True, revision + 1)
    with pytest.raises(LeaseNotFoundError):  # a response that has only trailers
        etcd.put("workers/a", "up", lease=lease)


def check_locks(etcd: Etcd) -> None:
    first, second = etcd.lock("job"), etcd.lock("job", timeout_s=WAIT_S)
    with ThreadPoolExecutor(1) as pool, first:
        with pytest.raises(LockTimeoutError):
            etcd.lock("job", timeout_s=0).acquire()
        acquired = pool.submit(second.acquire)
        wait_for(lambda: len(etcd.get_prefix("job/")) == 2 or None, WAIT_S, "nobody waits")
        etcd.put("owner", "first", guard=first)
        assert not acquired.done()
    acquired.result()
    etcd.put("owner", "second", guard=second)
    etcd.delete_prefix("job/")
    with pytest.raises(LockLostError):
        etcd.put("owner", "stale", guard=second)
    assert etcd.get("owner") == "second"


def test_keys_leases_watches_and_locks_work(etcd: Etcd) -> None:
    check_keys(etcd)
    check_leases(etcd)
    check_locks(etcd)
