"""Whose key a registration writes and deletes. Outages are in `test_client_disturbances.py`."""

from __future__ import annotations

import asyncio
import threading
from itertools import pairwise
from pathlib import Path

import pytest

from kvorum import AsyncEtcd, Etcd, PermissionDeniedError, UnavailableError
from kvorum.facade import recovery
from kvorum.proto.auth_pb2 import Permission
from kvorum.testing import EtcdCluster
from tests.support.servers import free_port, start_server
from tests.support.waiting import wait_until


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


def test_first_attempt_raises_if_no_member_is_reachable() -> None:
    with Etcd(f"127.0.0.1:{free_port()}", timeout_s=0.05) as etcd, pytest.raises(UnavailableError):
        etcd.register("k", "v")


@pytest.mark.slow
def test_key_expires_if_its_block_ends_in_an_outage() -> None:
    with start_server() as server, Etcd(server.target, timeout_s=30) as etcd:
        with etcd.register("k", "v", ttl_s=2):
            server.kill9()
        server.restart()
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
