"""A rollback of keys is atomic."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from kvorum.client import Client, op_put, prefix_range
from kvorum.errors import ConfigError
from kvorum.ops.errors import OperationError, RefusedError
from kvorum.ops.keys.batches import Skip
from kvorum.ops.keys.copy_back import copy_back
from kvorum.ops.keys.reader import _has_reliable_progress
from kvorum.ops.keys.rollback import (
    CHANGES_BYTES_MAX,
    apply_plan,
    plan_rollback,
    plan_undelete_revision,
)
from tests.support.cluster import start_member
from tests.support.ops_cli import answer_of
from tests.support.seeds import seeds
from tests.support.servers import Server, start_server


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with start_server(extra_flags=["--unsafe-no-fsync"]) as started:
        yield started


@pytest.fixture
async def client(server: Server) -> AsyncIterator[Client]:
    async with Client([server.client_url]) as found:
        yield found


async def test_rollback_aborts_on_concurrent_write(client: Client) -> None:
    well = (await client.kv.put(b"/a/1", b"old")).header.revision
    await client.kv.put(b"/a/1", b"new")
    keys = prefix_range(b"/a/")
    plan = await plan_rollback(client, keys, well)
    await client.kv.put(b"/a/2", b"")  # not one of the keys that would change
    with pytest.raises(RefusedError, match="these keys were modified concurrently"):
        await apply_plan(client, plan)
    assert (await client.kv.get(b"/a/1")).kvs[0].value == b"new"
    await client.kv.put(b"/b", b"")  # of no concern
    await apply_plan(client, await plan_rollback(client, keys, well))
    assert [(one.key, one.value) for one in (await client.kv.get(*keys)).kvs] == [(b"/a/1", b"old")]


async def test_rollback_rejects_oversized_txn_up_front(client: Client) -> None:
    large = b"x" * (CHANGES_BYTES_MAX // 2)
    for number in range(3):
        well = (await client.kv.put(b"/large/%d" % number, large)).header.revision
    await client.kv.delete(*prefix_range(b"/large/"))
    with pytest.raises(RefusedError, match="does not fit into one transaction"):
        await plan_rollback(client, prefix_range(b"/large/"), well)
    plan = await plan_rollback(client, (b"/large/1", b""), well)
    await apply_plan(client, plan)
    assert (await client.kv.get(*prefix_range(b"/large/"), count_only=True)).count == 1


@pytest.mark.parametrize(
    ("version", "trusted"), [("3.4.30", False), ("3.5.12", False), ("3.5.13", True)]
)
def test_progress_is_trusted_only_where_it_is_never_deferred(version: str, trusted: bool) -> None:
    assert _has_reliable_progress(version) == trusted


async def test_delete_just_before_the_transaction_is_reported(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    well = (await client.kv.put(b"/race/kept", b"")).header.revision
    await client.kv.put(b"/race/new", b"")
    plan = await plan_rollback(client, prefix_range(b"/race/"), well)
    get = type(client.kv).get

    async def get_then_delete(*arguments: Any, **options: Any) -> Any:
        response = await get(*arguments, **options)
        await client.kv.delete(b"/race/kept")
        return response

    monkeypatch.setattr(type(client.kv), "get", get_then_delete)
    with pytest.raises(OperationError, match="other keys of the range were deleted"):
        await apply_plan(client, plan)


async def test_undelete_of_a_revision_restores_only_its_missing_keys(client: Client) -> None:
    for seed in seeds(20):
        rng, prefix = random.Random(seed), b"/undelete/%d/" % seed
        keys, names = prefix_range(prefix), [prefix + b"%d" % number for number in range(3)]
        old, newer = dict.fromkeys(rng.sample(names, rng.randint(1, 2)), b"old"), {}
        for key, value in old.items():
            await client.kv.put(key, value)
        revision = (await client.kv.delete(*keys)).header.revision
        for key in rng.sample(names, 2):
            await client.kv.put(key, b"newer")
            if rng.random() < 0.5:
                await client.kv.delete(key)
            else:
                newer[key] = b"newer"
        if old.keys() & newer.keys():
            with pytest.raises(RefusedError) as refusal:
                await plan_rollback(client, keys, revision - 1, from_revision=revision)
            assert f"undelete PREFIX --prefix --revision={revision}" in str(refusal.value)
        with pytest.raises(RefusedError, match="deleted no such key"):
            await plan_undelete_revision(client, keys, revision + 1)
        if old.keys() <= newer.keys():
            with pytest.raises(RefusedError, match="no key is missing"):
                await plan_undelete_revision(client, keys, revision)
        else:
            plan = await plan_undelete_revision(client, keys, revision)
            assert len(plan.notes) == len(old.keys() & newer.keys())
            await apply_plan(client, plan, guard_range=False)
        assert {one.key: one.value for one in (await client.kv.get(*keys)).kvs} == old | newer


async def test_random_rollback_equals_the_model_or_changes_nothing(client: Client) -> None:
    for seed in seeds(60):
        await check_rollback(client, random.Random(seed), b"/model/%d/" % seed)


async def check_rollback(client: Client, rng: random.Random, prefix: bytes) -> None:
    keys = prefix_range(prefix)
    model: dict[bytes, bytes] = {}
    history: dict[int, dict[bytes, bytes]] = {}

    async def write() -> None:
        key = prefix + rng.choice([b"1", b"10", b"11", b"2"])
        if key in model and rng.random() < 0.6:
            del model[key]
            header = (await client.kv.delete(key)).header
        else:
            model[key] = rng.randbytes(4)
            header = (await client.kv.put(key, model[key])).header
        history[header.revision] = dict(model)

    for _ in range(8):
        await write()
    goal, since = sorted(rng.sample(sorted(history), 2))
    since = rng.choice([0, since])
    old, new = history[goal], history[since] if since else dict(model)
    undone = {key for key in {*old, *new} if old.get(key) != new.get(key)}
    expected = {key: value for key, value in model.items() if key not in undone}
    expected |= {key: old[key] for key in undone if key in old}
    must_refuse = any(model.get(key) != new.get(key) for key in undone)
    try:
        plan = await plan_rollback(client, keys, goal, from_revision=since)
        if rng.random() < 0.5:
            must_refuse = True
            await write()
        await apply_plan(client, plan)
    except RefusedError:
        assert must_refuse
        expected = model
    else:
        assert not must_refuse
    assert {one.key: one.value for one in (await client.kv.get(*keys)).kvs} == expected


@pytest.mark.integration
@pytest.mark.parametrize("count", [300, pytest.param(50_000, marks=pytest.mark.extended)])
async def test_rollback_from_copy_only_puts_and_spares_leases(client: Client, count: int) -> None:
    copy, keys = client, prefix_range(b"/copy/")
    await copy.kv.delete(*keys)
    names = [b"/copy/%05d" % number for number in range(count)]
    for at in range(0, count, 100):
        await copy.kv.txn().then(*(op_put(name, b"old") for name in names[at : at + 100])).commit()
    await copy.kv.put(b"/copy/old-lock", b"", lease=(await copy.leases.grant(600)).ID)
    with start_member("stock3.6", "--max-txn-ops=100", "--unsafe-no-fsync") as member:
        async with Client([member.client_url]) as live:
            lease = (await live.leases.grant(600)).ID
            kept = {
                names[0]: (b"leader", lease),
                b"/copy/lock": (b"", lease),
                b"/copy/new": (b"", 0),
            }
            for key, (value, its_lease) in (kept | {names[1]: (b"mistake", 0)}).items():
                await live.kv.put(key, value, lease=its_lease)
            words = ["keys", "rollback", "/copy/", f"--from-copy={copy.endpoints[0]}"]
            for flags in (["--dry-run"], []):
                told = answer_of(*words, *flags, f"--endpoints={member.client_url}")
                assert (told["created"], told["changed"], len(told["skipped"])) == (count - 2, 1, 2)
            await copy.kv.put(b"/copied-pod", b'{"apiVersion":"v1","kind":"Pod","metadata":{}}')
            told = answer_of(
                *words[:2], "/copied-pod", words[3], f"--endpoints={member.client_url}"
            )
            assert "namespaces and owners" in told["notes"][0]
            found = {kv.key: (kv.value, kv.lease) for kv in (await live.kv.get(*keys)).kvs}
            assert found == dict.fromkeys(names, (b"old", 0)) | kept

            await live.kv.delete(names[1], names[100])
            batches = copy_back(live, copy, (names[0], names[100]), 0, dry_run=False)
            assert (await anext(batches)).skip is Skip.LEASE  # the live keys have been read
            await live.kv.compact((await live.kv.put(names[50], b"concurrent")).header.revision)
            assert [one.changes[0].key async for one in batches if one.skip] == [names[50]]
            values = [kv.value for kv in (await live.kv.get(names[1], names[100])).kvs]
            assert values == [b"old"] * 49 + [b"concurrent"] + [b"old"] * 49

            with pytest.raises(ConfigError, match="the copy has no key"):
                await anext(copy_back(live, copy, prefix_range(b"/typo/"), 0, dry_run=False), None)
            with pytest.raises(ConfigError, match="the same cluster"):
                await anext(copy_back(copy, copy, keys, 0, dry_run=False), None)
            await live.auth.user_add("root", "secret")
            await live.auth.user_grant_role("root", "root")
            await live.auth.enable()
            with pytest.raises(OperationError, match=r"the copy cannot be read.* with TLS"):
                await anext(copy_back(client, live, keys, 0, dry_run=False), None)
