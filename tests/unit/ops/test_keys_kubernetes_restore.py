"""Restored objects have no reason to be deleted again. A real API server: tests/kubernetes/."""

import json
import random
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import pytest

from kvorum.cli.kvorum.commands.keys.rollback import as_planned
from kvorum.client import Client, prefix_range
from kvorum.ops.keys import reader
from kvorum.ops.keys.batches import OPS_MAX, Skip, Writer
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.kubernetes_restore import adjust_for_kubernetes
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.rollback import Plan, apply_plan, plan_rollback
from kvorum.ops.keys.sealed import SealedFile, SealedKeys
from kvorum.ops.keys.undelete import Selection, find_deleted, plan_undelete
from kvorum.ops.operation.errors import RefusedError
from kvorum.proto.wire import delimited
from tests.support.seeds import seeds
from tests.support.servers import start_server

NAMESPACE = b"/registry/namespaces/shop"
SECRETS = b"/registry/secrets/shop/"


@pytest.fixture
async def client(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Client]:
    monkeypatch.setattr(reader, "PROGRESS_S", 0.01)
    with start_server(extra_flags=["--unsafe-no-fsync"]) as server:
        async with Client([server.client_url]) as connected:
            yield connected


async def put(client: Client, key: bytes, **metadata: Any) -> None:
    await client.kv.put(
        key, json.dumps({"apiVersion": "v1", "kind": "Thing", "metadata": metadata}).encode()
    )


async def stored(client: Client, root: bytes) -> dict[bytes, Any]:
    kvs = (await client.kv.get(*prefix_range(root))).kvs
    return {kv.key: json.loads(kv.value)["metadata"] for kv in kvs}


async def plan_deleted(client: Client, keys: Range) -> Plan:
    with SealedFile() as file:
        selection = Selection(key=keys[0], is_prefix=True)
        await find_deleted(History(client), selection, found := SealedKeys(file))
        changes = [change async for change, _ in plan_undelete(client, found)]
    now = await client.kv.get(*keys, count_only=True)
    return Plan(keys, now.header.revision, now.count, tuple(changes))


async def adjust(client: Client, plan: Plan) -> tuple[Plan, list[str]]:
    changes, notes = await adjust_for_kubernetes(History(client), plan.changes, plan.revision)
    return replace(plan, changes=tuple(changes)), notes


async def write_history(client: Client, rng: random.Random, root: bytes) -> tuple[int, int]:
    """Return the oldest and the newest revision."""
    await put(client, root + b"namespaces/default", uid="default")
    oldest = (await client.kv.get(root)).header.revision
    keys = [root + b"namespaces/shop", *(root + b"pods/shop/%c" % name for name in b"abc")]
    for step in range(20):
        key, objects = rng.choice(keys), await stored(client, root)
        if key not in objects:
            candidates = [] if key == keys[0] else [one for one in keys[1:] if one in objects]
            owners = [
                {"name": owner[-1:].decode(), "uid": objects[owner]["uid"]}
                for owner in candidates
                if rng.random() < 0.5
            ]
            await put(client, key, uid=str(step), ownerReferences=owners)
        elif rng.random() < 0.5:
            await put(client, key, **objects[key] | {"deletionTimestamp": "now", "step": step})
        else:
            await client.kv.delete(key)
        newest = (await client.kv.get(root)).header.revision
        if step < 15 and rng.random() < 0.05:
            oldest = (await client.kv.compact(newest)).header.revision
    return oldest, newest


@pytest.mark.slow
async def test_random_restore_leaves_no_reason_to_delete_and_can_be_undone(client: Client) -> None:
    outcomes: Counter[str] = Counter()
    for seed in seeds(60):
        rng, root = random.Random(seed), b"/plain%d/" % seed
        oldest, newest = await write_history(client, rng, root)
        before = await stored(client, root)
        keys = prefix_range(root + rng.choice([b"", b"pods/", b"pods/shop/a"]))
        if rng.random() < 0.5:
            plain = await plan_deleted(client, keys)
        else:
            plain = await plan_rollback(History(client), keys, rng.randint(oldest, newest))
            plain = replace(plain, changes=tuple(one for one in plain.changes if one.after))
        try:
            plan, notes = await adjust(client, plain)
        except RefusedError:
            namespace = before.get(root + b"namespaces/shop")
            is_planned = any(b"namespaces/" in change.key for change in plain.changes)
            assert is_planned or namespace is None or "deletionTimestamp" in namespace
            outcomes["refused"] += 1
            continue
        if not plan.changes:
            continue
        revision = await apply_plan(client, plan, guard_range=rng.random() < 0.5)
        after = await stored(client, root)
        alive = {one["uid"] for one in after.values() if "deletionTimestamp" not in one}
        for change in plain.changes:
            if change.after is not None:
                wanted, restored = json.loads(change.after.value)["metadata"], after[change.key]
                assert restored["uid"] == wanted["uid"]
                assert {restored["uid"], after[root + b"namespaces/shop"]["uid"]} <= alive
                owners = [owner for owner in wanted["ownerReferences"] if owner["uid"] in alive]
                assert restored["ownerReferences"] == owners
        changed = {key for key in {*before, *after} if before.get(key) != after.get(key)}
        extra = changed - {change.key for change in plain.changes}
        assert extra <= {root + b"namespaces/shop"} - {*before}
        outcomes.update(note.split()[-1].rstrip("0123456789") for note in notes)
        undo = await plan_rollback(
            History(client), prefix_range(root), revision - 1, from_revision=revision
        )
        await apply_plan(client, undo, guard_range=False)
        assert await stored(client, root) == before
    assert len(outcomes) >= 4, outcomes


@pytest.mark.parametrize("count", [1, OPS_MAX + 1])
async def test_namespace_created_meanwhile_is_not_overwritten(client: Client, count: int) -> None:
    for key in (NAMESPACE, *(SECRETS + b"%d" % number for number in range(count))):
        await put(client, key, uid="old")
    await client.kv.delete(*prefix_range(b"/registry/"))
    plan, _ = await adjust(client, await plan_deleted(client, prefix_range(SECRETS)))
    await put(client, NAMESPACE, uid="new")
    with pytest.raises(RefusedError, match="modified concurrently"):
        await apply_plan(client, plan, guard_range=False)
    batches = Writer(client).write(as_planned(plan.changes), at_once=True)
    skips = [(batch.changes[0].key, batch.skip) async for batch in batches if batch.skip]
    assert skips == [(NAMESPACE, Skip.CONFLICT)]
    assert (await stored(client, NAMESPACE))[NAMESPACE] == {"uid": "new"}
    assert len(await stored(client, b"/registry/")) == count + 1


async def test_encrypted_object_gets_its_namespace(client: Client) -> None:
    await put(client, NAMESPACE)
    await client.kv.put(SECRETS + b"db", b"k8s:enc:aescbc:v1:key1:\x00")
    await client.kv.delete(*prefix_range(b"/registry/"))
    plan, _ = await adjust(client, await plan_deleted(client, prefix_range(SECRETS)))
    assert [change.key for change in plan.changes] == [NAMESPACE, SECRETS + b"db"]


async def test_object_with_unknown_fields_is_not_rewritten(client: Client) -> None:
    type_meta = delimited(b"\x0a", b"v1") + delimited(b"\x12", b"Secret")
    terminating = delimited(b"\x0a", delimited(b"\x4a", b"\x08\x01"))
    raw = terminating + delimited(b"\x7a", b"new")
    value = b"k8s\0" + delimited(b"\x0a", type_meta) + delimited(b"\x12", raw)
    await client.kv.put(SECRETS + b"db", value)
    await client.kv.delete(SECRETS + b"db")
    with pytest.raises(RefusedError, match="fields that this release of Kvorum does not know"):
        await adjust(client, await plan_deleted(client, prefix_range(SECRETS)))
