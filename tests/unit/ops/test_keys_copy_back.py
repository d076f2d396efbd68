"""Copying keys back at the limits of a cluster, and beside its other clients."""

import pytest

from kvorum.client import Client, ClientOptions, op_put, prefix_range
from kvorum.ops.keys.batches import Skip
from kvorum.ops.keys.copy_back import copy_back
from kvorum.proto.auth_pb2 import Permission
from tests.support.cluster import start_member
from tests.support.ops_cli import FAILED, kvorum

pytestmark = pytest.mark.integration
KEYS = prefix_range(b"/")
LIMIT_BYTES = 2_500_000
LONG_KEY = b"/" + b"k" * 500
"""With `FULL_VALUE`, it fits into a request once, but not again in a guard."""
FULL_VALUE = bytes(LIMIT_BYTES - 700)


@pytest.fixture(params=["stock3.6", pytest.param("kvorum3.6", marks=pytest.mark.extended)])
async def clients(request):
    options = ClientOptions(send_bytes_max=2 * LIMIT_BYTES)
    with (
        start_member(request.param, f"--max-request-bytes={LIMIT_BYTES}") as first,
        start_member("stock3.6", f"--max-request-bytes={2 * LIMIT_BYTES}") as second,
    ):
        async with (
            Client([first.client_url], options=options) as live,
            live.at(second.client_url) as copy,
        ):
            yield live, copy


async def contents(client):
    return {kv.key: kv.value for kv in (await client.kv.get(*KEYS)).kvs}


async def test_accepted_keys_are_copied_and_rejected_ones_are_named(clients):
    live, copy = clients
    accepted = {b"/large": bytes(2_200_000), b"/z": b"last"}
    rejected = {b"/denied": b"", b"/over-etcd": bytes(2_600_000), b"/over-grpc": bytes(4_000_000)}
    for key, value in (accepted | rejected).items():
        await copy.kv.put(key, value)
    await live.auth.role_add("app")
    await live.auth.role_grant_permission("app", Permission.READ, *KEYS)
    await live.auth.role_grant_permission("app", Permission.WRITE, b"/e", KEYS[1])
    for name in ("root", "app"):
        await live.auth.user_add(name, "secret")
        await live.auth.user_grant_role(name, name)
    await live.auth.enable()
    flags = f"--from-copy={copy.endpoints[0]}", f"--endpoints={live.endpoints[0]}"
    done = kvorum("keys", "rollback", "/", *flags, "--user=app:secret")
    assert done.returncode == FAILED
    assert [line for line in done.stderr.splitlines() if line.startswith("skipped")] == [
        "skipped: /denied: this user may not write it",
        "skipped: /over-etcd: its transaction exceeds the cluster's --max-request-bytes",
        "skipped: /over-grpc: its transaction exceeds the cluster's --max-request-bytes",
    ], done.stderr
    async with Client(live.endpoints, user="app", password="secret") as app:
        assert await contents(app) == accepted


async def test_value_without_room_for_a_guard_is_never_put_unguarded(clients):
    live, copy = clients
    await copy.kv.put(LONG_KEY, FULL_VALUE)
    skips = [batch.skip async for batch in copy_back(live, copy, KEYS, 0, dry_run=False)]
    assert (skips, await contents(live)) == ([Skip.TOO_LARGE], {})


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_change_of_a_key_that_is_not_read_yet_survives(clients, is_compacted):
    live, copy = clients
    names = [b"/%02d" % number for number in range(50)]
    for client, value in ((live, b"new"), (copy, b"old")):
        await client.kv.txn().then(*(op_put(name, value) for name in names)).commit()
    await copy.kv.put(b"/", b"", lease=(await copy.leases.grant(600)).ID)
    batches = copy_back(live, copy, KEYS, 0, dry_run=False)
    assert (await anext(batches)).skip is Skip.LEASE  # only the first page has been read
    expected = dict.fromkeys(names[:-1], b"old")
    if is_compacted:
        expected[names[-1]] = b"concurrent"
        await live.kv.compact((await live.kv.put(names[-1], b"concurrent")).header.revision)
    else:
        await live.kv.delete(names[-1])
    assert [one.changes[0].key async for one in batches if one.skip] == names[-1:]
    assert await contents(live) == expected
