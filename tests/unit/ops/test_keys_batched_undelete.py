"""`kvorum keys undelete --in-batches` overwrites nothing, and says what remains missing."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

from kvorum.client import Client, op_put, prefix_range
from kvorum.errors import CompactedError
from kvorum.ops.keys.batched_undelete import undelete_in_batches
from kvorum.ops.keys.batches import Skip
from tests.support.cluster import start_member
from tests.support.ops_cli import kvorum

pytestmark = pytest.mark.integration

KEYS = prefix_range(b"/a/")
NAMES = [b"/a/%03d" % number for number in range(600)]


@pytest.fixture
async def client() -> AsyncIterator[Client]:
    flags = "--max-txn-ops=100", "--quota-backend-bytes=5000000", "--backend-batch-limit=1"
    with start_member("stock3.6", *flags) as member:
        async with Client([member.client_url]) as found:
            yield found


async def fill(client: Client, value: bytes = b"old") -> None:
    for at in range(0, len(NAMES), 100):
        await client.kv.txn().then(*(op_put(name, value) for name in NAMES[at : at + 100])).commit()


async def delete(client: Client) -> int:
    return (await client.kv.delete(*KEYS)).header.revision


async def stored(client: Client) -> dict[bytes, tuple[bytes, int]]:
    return {kv.key: (kv.value, kv.lease) for kv in (await client.kv.get(*KEYS)).kvs}


def undelete(client: Client, revision: int, *flags: str) -> Any:
    words = "keys", "undelete", "/a/", "--prefix", "--in-batches", f"--revision={revision}"
    return kvorum(*words, f"--endpoints={client.endpoints[0]}", *flags)


async def test_partial_run_fails_and_a_repetition_completes_it(client: Client) -> None:
    await fill(client)
    live, expired = [(await client.leases.grant(600)).ID for _ in range(2)]
    await client.kv.put(NAMES[1], b"old", lease=live)
    await client.kv.put(NAMES[2], b"old", lease=expired)
    revision = await delete(client)
    await client.leases.revoke(expired)
    assert "would be: 599 created" in undelete(client, revision, "--dry-run").stdout
    assert undelete(client, revision, "--kubernetes").returncode == 2
    assert undelete(client, revision + 1).returncode == 2
    assert undelete(client, revision - 1).returncode == 3
    assert not await stored(client)
    await client.kv.put(NAMES[3], b"newer")
    done = undelete(client, revision)
    assert done.returncode == 1
    assert "skipped: /a/002: its lease has expired" in done.stderr
    for flags, created in ((["--without-lease"], "1"), ([], "0")):
        done = undelete(client, revision, *flags)
        assert (done.returncode, done.stdout.split()[0]) == (0, created)
    others = {NAMES[1]: (b"old", live), NAMES[3]: (b"newer", 0)}
    assert await stored(client) == dict.fromkeys(NAMES, (b"old", 0)) | others


async def test_run_that_fills_the_database_says_where_it_stopped(client: Client) -> None:
    await fill(client, b"v" * 4000)
    done = undelete(client, await delete(client))
    restored = list(await stored(client))
    assert (done.returncode, restored) == (1, NAMES[: len(restored)])
    assert f"the keys after {restored[-1].decode()} may still be missing" in done.stderr


async def test_concurrent_write_revocation_and_compaction_are_noticed(client: Client) -> None:
    await fill(client)
    lease = (await client.leases.grant(600)).ID
    await client.kv.put(NAMES[100], b"old", lease=lease)
    revision = await delete(client)
    batches = undelete_in_batches(client, KEYS, revision, without_lease=False, dry_run=False)
    await anext(batches)
    await client.leases.revoke(lease)
    await client.kv.compact((await client.kv.put(NAMES[101], b"newer")).header.revision)
    skipped = {}

    async def finish() -> None:
        async for batch in batches:
            if batch.skip:
                skipped[batch.changes[0].key] = batch.skip

    with pytest.raises(CompactedError):
        await finish()
    assert skipped == {NAMES[100]: Skip.EXPIRED, NAMES[101]: Skip.NEWER}
    assert (await stored(client))[NAMES[101]] == (b"newer", 0)
    assert undelete(client, revision).returncode == 3
