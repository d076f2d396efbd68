"""Whose key a registration writes and deletes. Outages are in `test_client_disturbances.py`."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path

import pytest

from kvorum import (
    AsyncEtcd,
    ClientOptions,
    ConnectDeadlineError,
    Etcd,
    PermissionDeniedError,
    RequestError,
    UnavailableError,
)
from kvorum.client import lease, patience
from kvorum.facade import recovery
from kvorum.proto.auth_pb2 import Permission
from kvorum.testing import EtcdCluster
from tests.support.servers import free_port, start_server
from tests.support.waiting import async_wait_until, wait_until


def test_later_registration_takes_the_key_and_the_earlier_one_waits(any_etcd: Etcd) -> None:
    etcd = any_etcd
    with etcd.watch("k") as events, etcd.register("k", "first") as first:
        with etcd.register("k", "second") as second:
            wait_until(lambda: not first.is_registered)
            lost = first._twin._keep_alive
            etcd.call(lambda client: client.leases.revoke(lost.lease_id))
            etcd.call(lambda _: asyncio.sleep(0, lost.cancel()))
            wait_until(lambda: first._twin._keep_alive is not lost)
            assert second.is_registered
        assert not second.is_registered
        assert [next(events).value for _ in range(4)] == ["first", "second", "", "first"]
        wait_until(lambda: first.is_registered)
    assert etcd.get("k") is None


def test_end_of_a_registration_leaves_the_key_of_another_writer(any_etcd: Etcd) -> None:
    with any_etcd.register("k", "mine"):
        any_etcd.put("k", "theirs")
    assert any_etcd.get("k") == "theirs"


def test_key_moves_from_a_lost_lease_without_a_deletion(any_etcd: Etcd) -> None:
    etcd = any_etcd
    with etcd.register("k", "v", ttl_s=600) as registration, etcd.watch("k") as events:
        lost = registration._twin._keep_alive  # the cluster still has it, as after a restart
        etcd.call(lambda _: asyncio.sleep(0, lost.cancel()))
        assert next(events).value == "v"
        assert etcd.get_entry("k").lease != lost.lease_id
        wait_until(lambda: etcd.call(lambda c: c.leases.time_to_live(lost.lease_id)).TTL == -1)


@pytest.mark.parametrize("way", ["update", "replace"])
def test_changed_value_returns_after_a_loss(any_etcd: Etcd, way: str) -> None:
    etcd = any_etcd
    with etcd.register("k", "serving") as registration, etcd.watch("k") as events:
        if way == "update":
            assert registration.update("draining")
        else:
            assert etcd.replace("k", "serving", "draining")
        etcd.delete("k")
        assert [next(events).value for _ in range(3)] == ["draining", "", "draining"]
    assert etcd.get("k") is None


def test_update_waits_for_another_writer_and_raises_for_a_bad_value(etcd: Etcd) -> None:
    with etcd.register("k", "first") as registration:
        with pytest.raises(RequestError, match="too large"):
            registration.update("x" * 1_700_000)
        etcd.delete("k")
        wait_until(lambda: etcd.get("k") == "first")
        etcd.put("k", "theirs")
        assert (registration.update("second"), etcd.get("k")) == (False, "theirs")
        etcd.delete("k")
        wait_until(lambda: etcd.get("k") == "second")
    with pytest.raises(RuntimeError, match="closed"):
        registration.update("third")


async def test_failed_update_is_written_in_the_background(client: AsyncEtcd, monkeypatch) -> None:
    async def commit(*_: object, **__: object) -> None:
        monkeypatch.undo()
        raise UnavailableError

    async def is_written() -> bool:
        return await client.get("k") == "new"

    async with client.register("k", "old") as registration:
        monkeypatch.setattr(type(client.client.kv), "commit", commit)
        assert not await registration.update("new")
        await async_wait_until(is_written)


@pytest.mark.slow
def test_start_waits_for_the_cluster_and_given_up_keys_go_when_it_is_back(monkeypatch) -> None:
    monkeypatch.setattr(lease, "REVOKE_TIMEOUT_S", 0.1)
    options = ClientOptions(timeout_s=1, dial_timeout_s=0.5, read_attempt_s=0.5)
    with (
        start_server() as server,
        ThreadPoolExecutor() as threads,
        Etcd(server.target, options=options) as etcd,
    ):
        with etcd.register("old", "v", ttl_s=600, timeout_s=30), etcd.lock("lock", ttl_s=600):
            server.kill9()
        registering = threads.submit(etcd.register, "new", "v", timeout_s=None)
        loading = threads.submit(etcd.cache, "", timeout_s=None)
        with pytest.raises(ConnectDeadlineError):
            etcd.cache("", timeout_s=1.5)
        server.restart()
        assert registering.result(60).is_registered
        cache = loading.result(60)
        wait_until(lambda: cache.snapshot() == {"new": "v"})


async def test_call_that_is_never_awaited_warns(client: AsyncEtcd) -> None:
    for call in (
        lambda: client.register("k", "v"),
        lambda: client.watch("k", callback=print),
        lambda: client.watch_leader("k"),
        lambda: client.cache("k"),
        lambda: client.lease(5),
    ):
        with pytest.warns(RuntimeWarning, match="was never started"):
            call()


def test_first_attempt_raises_if_no_member_is_reachable() -> None:
    with Etcd(f"127.0.0.1:{free_port()}", timeout_s=0.05) as etcd, pytest.raises(UnavailableError):
        etcd.register("k", "v")


@pytest.mark.slow
def test_key_expires_if_its_client_is_closed_in_an_outage(monkeypatch) -> None:
    monkeypatch.setattr(patience, "TOTAL_S", 0)
    with start_server() as server:
        with Etcd(server.target, timeout_s=30) as etcd, etcd.register("k", "v", ttl_s=2):
            server.kill9()
        server.restart()
        with Etcd(server.target, timeout_s=30) as etcd:
            wait_until(lambda: etcd.get("k") is None)


@pytest.mark.slow
def test_registration_needs_to_read_and_outlasts_a_lost_permission(tmp_path: Path, caplog) -> None:
    def permit(kind: int) -> None:
        root.call(lambda client: client.auth.role_grant_permission("app", kind, b"k"))

    with EtcdCluster(tmp_path, auth=True) as cluster, cluster.client(timeout_s=30) as root:
        root.call(lambda client: client.auth.role_add("app"))
        root.call(lambda client: client.auth.user_add("app", "secret"))
        root.call(lambda client: client.auth.user_grant_role("app", "app"))
        with cluster.client(user="app", password="secret", timeout_s=30) as etcd:
            permit(Permission.WRITE)
            with pytest.raises(PermissionDeniedError):
                etcd.register("k", "v")
            assert root.get("k") is None
            permit(Permission.READWRITE)
            registration = etcd.register("k", "v", ttl_s=600)
            permit(Permission.READ)
            root.delete("k")
            wait_until(lambda: "permission denied" in caplog.text)
            assert not registration.is_registered
            permit(Permission.READWRITE)
            wait_until(lambda: registration.is_registered and root.get("k") == "v")


@pytest.mark.slow
@pytest.mark.parametrize("count", [100, pytest.param(1000, marks=pytest.mark.extended)])
def test_registrations_share_a_thread_and_streams_and_write_nothing(count: int) -> None:
    def started(method: str) -> float:
        lines = server.request("/metrics").text.splitlines()
        own = [
            one for one in lines if one.startswith("grpc_server_started") and f'"{method}"' in one
        ]
        return sum(float(line.split()[-1]) for line in own)

    with start_server() as server, Etcd(server.target, timeout_s=30) as etcd:
        etcd.get("k")
        threads = set(threading.enumerate())
        registrations = [etcd.register(f"k/{n}", "v", ttl_s=6) for n in range(count)]
        index, renewed = etcd.status().raftIndex, "etcd_debugging_lease_renewed_total"
        before = server.metric(renewed)
        wait_until(lambda: server.metric(renewed) >= before + count)
        assert all(registration.is_registered for registration in registrations)
        assert etcd.status().raftIndex == index
        assert set(threading.enumerate()) <= threads
        assert (started("Watch"), started("LeaseKeepAlive")) == (1, 1)


async def test_closing_the_client_deletes_the_key(etcd: Etcd, client: AsyncEtcd) -> None:
    registration = await client.register("k", "v")
    assert (registration.is_registered, etcd.get("k")) == (True, "v")
    await client.close()
    assert (registration.is_registered, etcd.get("k")) == (False, None)


async def test_pauses_grow_with_jitter_to_five_seconds(monkeypatch, caplog) -> None:
    async def sleep(pause_s: float) -> None:
        pauses.append(pause_s)

    pauses: list[float] = []
    attempts = recovery.Recovery("again")
    with monkeypatch.context() as patch:
        patch.setattr(recovery.asyncio, "sleep", sleep)
        for _ in range(20):
            await attempts.pause("down")
        with attempts.working():  # too short to count
            pass
        await attempts.pause("down")
    assert all(before < after for before, after in pairwise(pauses[:6]))
    assert all(2.5 <= pause_s <= 5 for pause_s in pauses[6:])
    assert len(set(pauses)) == len(pauses)
    assert caplog.messages == ["again: down"] * 2
