"""A large `kvorum keys undelete` overwrites nothing, and says what remains missing."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from kvorum.client import Client, op_put, prefix_range
from kvorum.ops.keys.batches import Skip, Writer
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.sealed import SealedFile, SealedKeys
from kvorum.ops.keys.undelete import Selection, find_deleted, plan_undelete
from tests.support.cluster import start_member
from tests.support.ops_cli import FAILED, REFUSED, answer_of, kvorum
from tests.support.users import member_with_users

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
    words = "keys", "undelete", "/a/", "--prefix", f"--revision={revision}"
    return kvorum(*words, f"--endpoints={client.endpoints[0]}", *flags)


async def test_partial_run_fails_and_a_repetition_completes_it(client: Client) -> None:
    await fill(client)
    live, expired = [(await client.leases.grant(600)).ID for _ in range(2)]
    await client.kv.put(NAMES[1], b"old", lease=live)
    await client.kv.put(NAMES[2], b"old", lease=expired)
    revision = await delete(client)
    await client.leases.revoke(expired)
    assert "would be: 599 created" in undelete(client, revision, "--dry-run").stdout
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


async def test_concurrent_write_and_revocation_are_noticed_and_a_compaction_is_harmless(
    client: Client,
) -> None:
    await fill(client)
    lease = (await client.leases.grant(600)).ID
    await client.kv.put(NAMES[100], b"old", lease=lease)
    revision = await delete(client)
    with SealedFile() as file:
        selection = Selection(key=b"/a/", is_prefix=True, revisions=[range(revision, revision + 1)])
        await find_deleted(History(client), selection, found := SealedKeys(file))
        batches = Writer(client).write(plan_undelete(client, found))
        await anext(batches)
        await client.leases.revoke(lease)
        await client.kv.compact((await client.kv.put(NAMES[101], b"newer")).header.revision)
        skipped = {one.changes[0].key: one.skip async for one in batches if one.skip}
    assert skipped == {NAMES[100]: Skip.EXPIRED, NAMES[101]: Skip.CONFLICT}
    expected = dict.fromkeys(NAMES[:100] + NAMES[101:], (b"old", 0)) | {NAMES[101]: (b"newer", 0)}
    assert await stored(client) == expected
    assert undelete(client, revision).returncode == 3


@pytest.mark.parametrize("kind", ["stock3.6", "kvorum", "stock3.2"])
async def test_undelete_is_one_transaction_if_it_fits_and_else_goes_on_in_batches(
    kind: str,
) -> None:
    with start_member(kind, *["--unsafe-no-fsync"] * (kind != "stock3.2")) as member:
        async with Client([member.client_url]) as client:
            for value, fits in ((b"v", kind != "stock3.2"), (bytes(3000), False)):
                await fill(client, value)
                revision = await delete(client)
                words = "keys", "undelete", "/a/", "--prefix", f"--endpoints={member.target}"
                told = answer_of(*words)
                assert await stored(client) == dict.fromkeys(NAMES, (value, 0))
                assert len(told["undo"]) == told["revision"] - revision == (1 if fits else 5)


@pytest.mark.parametrize("command", ["undelete", "rollback"])
async def test_lease_with_keys_of_another_user_is_named_and_dropped_only_on_request(
    command: str,
) -> None:
    async with member_with_users("stock3.6") as (server, root):
        shared, own = [(await root.leases.grant(600)).ID for _ in range(2)]
        for key, lease in ((b"a1", 0), (b"a2", own), (b"a3", shared), (b"other", shared)):
            await root.kv.put(key, b"v", lease=lease)
        revision = (await root.kv.delete(*prefix_range(b"a"))).header.revision

        async def leases() -> dict[bytes, int]:
            return {kv.key: kv.lease for kv in (await root.kv.get(*prefix_range(b"a"))).kvs}

        words = ["keys", command, "a", f"--endpoints={server.target}", "--user=ann:pw"]
        is_atomic = command == "rollback"
        point = (
            [f"--to-revision={revision - 1}"]
            if is_atomic
            else ["--prefix", f"--revision={revision}"]
        )
        done = kvorum(*words, *point)
        assert done.returncode == (REFUSED if is_atomic else FAILED)
        assert "has keys that this user may not write" in done.stderr
        assert await leases() == ({} if is_atomic else {b"a1": 0, b"a2": own})
        answer_of(*words, *point, "--without-lease")
        assert await leases() == {b"a1": 0, b"a2": own, b"a3": 0}
