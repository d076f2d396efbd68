"""The comparison of members, and of a member with its baseline, on real servers."""

import asyncio
import mmap
from contextlib import AsyncExitStack, ExitStack, suppress
from dataclasses import replace
from functools import partial
from random import Random

import pytest

from kvorum.client import Client, ConnectDeadlineError
from kvorum.client.calls.endpoint import MemberUrl
from kvorum.errors import CompactedError
from kvorum.ops.maintenance import rolling as rolling_module
from kvorum.ops.maintenance.journal import Journal
from kvorum.ops.maintenance.rolling import RollingOperation
from kvorum.ops.members.execute import remove_member
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import NotCheckedError, OperationError
from kvorum.ops.status.cluster_status import fetch_cluster_status
from kvorum.ops.status.http_probes import probe_member
from kvorum.ops.status.invocation import Invocation
from kvorum.ops.verify import comparison, key_digest
from kvorum.ops.verify.baseline import (
    compare_keys,
    find_new_cluster,
    find_regressions,
    take_baseline,
    with_keys,
)
from kvorum.ops.verify.comparison import compare_members, read_hash
from kvorum.ops.verify.verdict import SAME, VerdictKind
from tests.support.cluster import start_cluster, start_member
from tests.support.seeds import seeds
from tests.support.waiting import TIMEOUT_S, wait_until

pytestmark = pytest.mark.integration
KINDS = [
    "kvorum3.6",
    *(pytest.param(one, marks=pytest.mark.extended) for one in ("stock3.5", "stock3.6")),
]


async def compare(client, view):
    return await compare_members(client, view, view.members, 60)


async def baseline_of(client):
    view = await fetch_cluster_status(client)
    baseline = await take_baseline(client, view, view.members, await compare(client, view))
    return view, await with_keys(client, view.members[0], baseline)


@pytest.fixture
async def twins():
    """Three single members, which the comparison takes for one cluster, and their clients."""
    with ExitStack() as servers:
        kinds = ("kvorum3.6", "stock3.6", "stock3.6")
        urls = [servers.enter_context(start_member(kind)).client_url for kind in kinds]
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(Client([url])) for url in urls]
            views = [await fetch_cluster_status(client) for client in clients]
            members = (
                replace(view.members[0], id=number, name=f"m{number}")
                for number, view in enumerate(views, 1)
            )
            yield replace(views[0], members=tuple(members)), clients


async def test_each_kind_of_difference_is_named_and_its_repair_is_seen(twins, monkeypatch):
    monkeypatch.setattr(key_digest, "BLOCKS_MAX", 4)
    view, clients = twins

    async def on_all(change):
        for client in clients:
            await change(client)

    for number in range(20):
        await on_all(lambda client, number=number: client.kv.put(b"k%02d" % number, b"v"))
    changes = {
        "key 'k07'": lambda client, odd: client.kv.put(b"k07", b"odd" if odd else b"usual"),
        "key 'k19'": lambda client, odd: client.kv.put(b"k19", b"odd" if odd else b"usual"),
        "lease '00000000000000": lambda client, odd: client.leases.grant(600, lease_id=7 + odd),
        "user 'user": lambda client, odd: client.auth.user_add(f"user{odd}", "secret"),
        "role 'role": lambda client, odd: client.auth.role_add(f"role{odd}"),
    }
    for seed in seeds(1):
        for name, change in changes.items():
            victim = Random(f"{seed}{name}").randrange(3)
            for index, client in enumerate(clients):
                await change(client, index == victim)
            comparison = await compare(clients[0], view)
            assert comparison.verdict.outcome is VerdictKind.DIVERGED
            assert list(comparison.outliers) == [victim + 1]
            assert name in comparison.verdict.reason
            await on_all(remove_all_but_the_keys)
            await on_all(lambda client: client.kv.put(b"k07", b"v"))
            revision = 0
            for client in clients:
                revision = (await client.kv.put(b"k19", b"v")).header.revision
            if name.startswith("key"):
                old = (await compare(clients[0], view)).verdict.reason
                assert name.replace("key", "history of") in old
            # One compaction ends the history that all have, and makes the members' HashKV differ.
            await clients[victim].kv.compact(revision)
            assert (await compare(clients[0], view)).verdict == SAME
            for client in {*clients} - {clients[victim]}:
                await client.kv.compact(revision)


async def remove_all_but_the_keys(client):
    for lease in (await client.leases.list()).leases:
        await client.leases.revoke(lease.ID)
    for user in (await client.auth.user_list()).users:
        await client.auth.user_delete(user)
    for role in (await client.auth.role_list()).roles:
        await client.auth.role_delete(role)


@pytest.mark.parametrize("kind", KINDS)
async def test_baseline_holds_across_compactions_and_restarts(kind):
    with start_cluster([kind]) as cluster:
        async with Client(cluster.endpoints) as client:
            for seed in seeds(1):
                random, (_, before) = Random(seed), await baseline_of(client)
                for step in random.sample(("put", "compact", "restart", "empty") * 3, 12):
                    if step == "put":
                        await client.kv.put(b"k%d" % random.randrange(3), b"v")
                    elif step == "empty":
                        await client.kv.delete(b"\0", b"\0")
                    elif step == "restart":
                        cluster.restart(0)
                    else:
                        with suppress(CompactedError):
                            await client.kv.compact(before.revision, physical=True)
                    view, now = await baseline_of(client)
                    assert await compare_keys(client, view, view.members[0], before, now) == SAME
                    assert find_regressions(before, now) == find_new_cluster(before, now) == []
                    before = now


async def test_changed_value_of_an_idle_compacted_member_is_named():
    with start_cluster(["stock3.6"]) as cluster:
        async with Client(cluster.endpoints) as client:
            response = await client.kv.put(b"balance", b"correct-value")
            await client.kv.compact(response.header.revision, physical=True)
            _, before = await baseline_of(client)
            cluster.stop(0)
            path = cluster.members[0].data_dir / "member/snap/db"
            path.write_bytes(path.read_bytes().replace(b"correct-value", b"damaged-value"))
            cluster.restart(0)
            view, now = await baseline_of(client)
            verdict = await compare_keys(client, view, view.members[0], before, now)
            assert (verdict.outcome, "'balance'" in verdict.reason) == (VerdictKind.DIVERGED, True)

            await client.kv.compact((await client.kv.put(b"other", b"")).header.revision)
            view, now = await baseline_of(client)
            verdict = await compare_keys(client, view, view.members[0], before, now)
            assert verdict.outcome is VerdictKind.UNKNOWN
            overtaken = replace(before, keys=None)
            assert await with_keys(client, view.members[0], overtaken) == overtaken


async def test_request_for_one_member_is_not_sent_to_another():
    with start_member("stock3.6") as server:
        async with Client([server.client_url]) as client:
            (member,) = (await fetch_cluster_status(client)).members
            other = MemberUrl.of(member.endpoint, member.id ^ 1)
            with pytest.raises(ConnectDeadlineError, match="does not lead to member"):
                await client.maintenance.defragment(other, timeout_s=0.5)
            assert "starting defragment" not in server.log_text()
            assert "another member responds" in probe_member(other, None).problem
            await client.maintenance.defragment(member.endpoint)
            assert probe_member(member.endpoint, None).problem == ""


def damage_running(server):
    path = server.data_dir / "member/snap/db"
    wait_until(lambda: b"correct-value" in path.read_bytes(), "the value is in the database")
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as data:
        while (at := data.find(b"correct-value")) >= 0:
            data[at : at + 7] = b"damaged"


async def put_and_compact(client):
    await client.kv.put(b"padding", bytes(5000))  # stock serves a tiny bucket from a copy
    await client.kv.put(b"balance", b"earlier")
    revision = (await client.kv.put(b"balance", b"correct-value")).header.revision
    await client.kv.compact(revision, physical=True)
    return revision


@pytest.mark.parametrize("kind", KINDS)
async def test_hash_that_a_compaction_has_cached_is_no_proof(kind):
    with start_member(kind) as server:
        async with Client([server.client_url]) as client:
            revision = await put_and_compact(client)
            view, before = await baseline_of(client)
            (member,) = view.members
            damage_running(server)
            assert (await compare_keys(client, view, member, before, before)).is_diverged
            later = (await client.kv.put(b"other", b"")).header.revision
            assert (await compare_keys(client, view, member, before, before)).is_diverged
            await client.kv.compact(later, physical=True)
            assert await read_hash(client, view, member, revision, 60) is None


async def test_no_key_is_read_from_quiet_members_of_which_one_has_restarted(monkeypatch):
    monkeypatch.setattr(key_digest, "read", lambda *_: pytest.fail("keys are read"))
    with start_cluster(["stock3.6", "kvorum3.6", "stock3.6"]) as cluster:
        async with Client(cluster.endpoints) as client:
            await put_and_compact(client)
            cluster.stop(2)
            cluster.restart(2)
            cluster.wait_healthy()
            assert (await compare(client, await fetch_cluster_status(client))).verdict == SAME


async def test_members_are_read_concurrently_and_a_timeout_names_the_odd_hash(twins, monkeypatch):
    view, clients = twins
    all_are_read = asyncio.Barrier(3)

    async def time_out(*_):
        await all_are_read.wait()
        finished.append(True)
        raise TimeoutError

    finished = []
    monkeypatch.setattr("kvorum.ops.verify.comparison.read_digest", time_out)
    for client, value in zip(clients, (b"usual", b"odd", b"usual"), strict=True):
        await client.kv.put(b"key", value)
    verdict = (await compare(clients[0], view)).verdict
    assert finished
    assert verdict.outcome is VerdictKind.UNKNOWN
    assert verdict.reason.startswith("the hash of m2 differs from the majority's")


async def test_step_that_leaves_an_only_member_alone_checks_its_hash_and_reads_no_key(monkeypatch):
    monkeypatch.setattr(key_digest, "read", lambda *_: pytest.fail("keys are read"))
    with start_member("stock3.6") as server:
        async with Client([server.client_url]) as client:
            invocation = Invocation(client, None, Checks(pytest.fail, set()))
            rolling = RollingOperation(invocation, Journal(None), 60, lambda _: [])
            await rolling.begin(view := await fetch_cluster_status(client))
            await rolling.step(view, "compact", lambda: put_and_compact(client))
            await rolling.step(view, "put", lambda: client.kv.put(b"other", b""))
            with pytest.raises(NotCheckedError, match="hash differs from the one"):
                await rolling.step(view, "wait", lambda: asyncio.to_thread(damage_running, server))


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_first_write_after_a_compaction_costs_no_second_read(monkeypatch, is_damaged):
    reads, read = [], key_digest.read

    async def read_beside_a_write(*args):
        reads.append(await client.kv.put(b"other", b""))
        async for kv in read(*args):
            yield kv

    monkeypatch.setattr(key_digest, "read", read_beside_a_write)
    with start_member("stock3.6") as server:
        async with Client([server.client_url]) as client:
            await put_and_compact(client)
            invocation = Invocation(client, None, Checks(pytest.fail, set()))
            rolling = RollingOperation(invocation, Journal(None), 60, lambda _: [])
            await rolling.begin(view := await fetch_cluster_status(client))
            step = partial(rolling.step, view, "defragment", touched=view.members[0].id)
            if is_damaged:
                with pytest.raises(OperationError, match="data is lost: the key 'balance'"):
                    await step(lambda: asyncio.to_thread(damage_running, server))
            else:
                await step(client.maintenance.defragment)
                assert len(reads) == 1


@pytest.mark.extended
@pytest.mark.parametrize("is_removed", [False, True], ids=["stays", "removed"])
@pytest.mark.parametrize("read", ["read_revision", "read_hash", "read_inventory"])
async def test_comparison_after_a_step_ends_early_only_if_the_leaving_member_is_removed(
    monkeypatch, read, is_removed
):
    """The read of that member lasts for ever if it is removed, and otherwise for a few polls."""
    monkeypatch.setattr(rolling_module, "REMOVAL_POLL_S", 0.01)
    with start_cluster() as cluster:
        cluster.move_leader(0)
        async with Client(cluster.endpoints[:2]) as client, asyncio.timeout(2 * TIMEOUT_S):
            view = await fetch_cluster_status(client)
            (leaving,) = (one for one in view.members if one.name == cluster.members[2].name)
            invocation = Invocation(client, None, Checks(pytest.fail, set()))
            rolling = RollingOperation(
                invocation, Journal(None), 60, lambda _: [], leaving={leaving.id}
            )
            await rolling.begin(view)
            real, removals = getattr(comparison, read), []

            async def slow(*args):
                if any(getattr(one, "endpoint", one) == leaving.endpoint for one in args):
                    if is_removed:
                        removals.append(asyncio.create_task(remove_member(client, leaving.id)))
                        await asyncio.Future()
                    await asyncio.sleep(10 * rolling_module.REMOVAL_POLL_S)
                return await real(*args)

            async def act():
                monkeypatch.setattr(comparison, read, slow)

            await rolling.step(view, "promote", act)
            await asyncio.gather(*removals)
            assert len(rolling._compared) == (2 if is_removed else 3)
