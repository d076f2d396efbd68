"""A rollback of keys is atomic."""

import random
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from kvorum.client import Client, prefix_range
from kvorum.ops.keys.batches import CHANGES_BYTES_MAX, Skip, Writer
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.reader import _has_reliable_progress
from kvorum.ops.keys.rollback import apply_plan, plan_rollback
from kvorum.ops.keys.sealed import SealedFile, SealedKeys
from kvorum.ops.keys.undelete import Selection, find_deleted, plan_undelete
from kvorum.ops.operation.errors import OperationError, RefusedError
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
    plan = await plan_rollback(History(client), keys, well)
    await client.kv.put(b"/a/2", b"")  # not one of the keys that would change
    with pytest.raises(RefusedError, match="these keys were modified concurrently"):
        await apply_plan(client, plan)
    assert (await client.kv.get(b"/a/1")).kvs[0].value == b"new"
    await client.kv.put(b"/b", b"")  # of no concern
    await apply_plan(client, await plan_rollback(History(client), keys, well))
    assert [(one.key, one.value) for one in (await client.kv.get(*keys)).kvs] == [(b"/a/1", b"old")]


async def test_rollback_rejects_oversized_txn_up_front(client: Client) -> None:
    large = b"x" * (CHANGES_BYTES_MAX // 2)
    for number in range(3):
        well = (await client.kv.put(b"/large/%d" % number, large)).header.revision
    await client.kv.delete(*prefix_range(b"/large/"))
    with pytest.raises(RefusedError, match="does not fit into one transaction"):
        await plan_rollback(History(client), prefix_range(b"/large/"), well)
    plan = await plan_rollback(History(client), (b"/large/1", b""), well)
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
    plan = await plan_rollback(History(client), prefix_range(b"/race/"), well)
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
                await plan_rollback(History(client), keys, revision - 1, from_revision=revision)
            assert f"undelete PREFIX --prefix --revision={revision}" in str(refusal.value)
        with SealedFile() as file:
            found = SealedKeys(file)
            wrong, right = (
                Selection(key=keys[0], is_prefix=True, revisions=[range(at, at + 1)])
                for at in (revision + 1, revision)
            )
            with pytest.raises(RefusedError, match="deleted no such key"):
                await find_deleted(History(client), wrong, found)
            await find_deleted(History(client), right, found)
            batches = [one async for one in Writer(client).write(plan_undelete(client, found))]
        kept = {batch.changes[0].key for batch in batches if batch.skip is Skip.NEWER}
        assert kept == old.keys() & newer.keys()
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
    must_refuse = any(model.get(key) not in (new.get(key), old.get(key)) for key in undone)
    try:
        plan = await plan_rollback(History(client), keys, goal, from_revision=since)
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
