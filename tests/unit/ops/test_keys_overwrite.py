"""`kvorum keys rollback --no-delete` at the limits of a cluster, and beside its other clients."""

import pytest

from kvorum.client import Client, ClientOptions, op_put, prefix_range
from kvorum.ops.keys.batches import Skip, Writer, plan_overwrite
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.kv_pb2 import KeyValue
from tests.support.cluster import start_member
from tests.support.ops_cli import FAILED, REFUSED, answer_of, kvorum
from tests.support.programs import run_program
from tests.support.stock import require_stock_36

pytestmark = pytest.mark.integration
KEYS = prefix_range(b"/")
LIMIT_BYTES = 2_500_000
OPTIONS = ClientOptions(send_bytes_max=2 * LIMIT_BYTES)
LONG_KEY = b"/" + b"k" * 500
"""With `FULL_VALUE`, it fits into a request once, but not again in a guard."""
FULL_VALUE = bytes(LIMIT_BYTES - 700)


@pytest.fixture(params=["stock3.6", pytest.param("kvorum3.6", marks=pytest.mark.extended)])
async def live(request):
    flags = f"--max-request-bytes={LIMIT_BYTES}", "--max-txn-ops=100", "--unsafe-no-fsync"
    with start_member(request.param, *flags) as member:
        async with Client([member.client_url], options=OPTIONS) as client:
            yield client


@pytest.fixture
async def other():
    with start_member("stock3.6", f"--max-request-bytes={2 * LIMIT_BYTES}") as member:
        async with Client([member.client_url], options=OPTIONS) as client:
            yield client


def copy_flags(other, live, folder):
    path, at = folder / "snapshot.db", f"--endpoints={other.endpoints[0]}"
    run_program(str(require_stock_36().etcdctl), at, "snapshot", "save", str(path), check=True)
    return "--no-delete", f"--store={path}", "--lineage=file", f"--endpoints={live.endpoints[0]}"


async def contents(client):
    return {kv.key: kv.value for kv in (await client.kv.get(*KEYS)).kvs}


@pytest.mark.parametrize("count", [300, pytest.param(50_000, marks=pytest.mark.extended)])
async def test_no_delete_only_puts_and_spares_leases(live, other, count, tmp_path):
    names = [b"/%05d" % number for number in range(count)]
    for at in range(0, count, 100):
        await other.kv.txn().then(*(op_put(name, b"old") for name in names[at : at + 100])).commit()
    await other.kv.put(b"/old-lock", b"", lease=(await other.leases.grant(600)).ID)
    lease = (await live.leases.grant(600)).ID
    kept = {names[0]: (b"leader", lease), b"/lock": (b"", lease), b"/new": (b"", 0)}
    for key, (value, its_lease) in (kept | {names[1]: (b"mistake", 0)}).items():
        await live.kv.put(key, value, lease=its_lease)
    flags = copy_flags(other, live, tmp_path)
    for dry_run in (["--dry-run"], []):
        told = answer_of("keys", "rollback", "/", *flags, *dry_run)
        assert (told["created"], told["changed"], len(told["skipped"])) == (count - 2, 1, 2)
    found = {kv.key: (kv.value, kv.lease) for kv in (await live.kv.get(*KEYS)).kvs}
    assert found == dict.fromkeys(names, (b"old", 0)) | kept
    typo = kvorum("keys", "rollback", "/typo/", *flags)
    assert (typo.returncode, "there was no such key" in typo.stderr) == (REFUSED, True)


async def test_accepted_keys_are_copied_and_rejected_ones_are_named(live, other, tmp_path):
    accepted = {b"/large": bytes(2_200_000), b"/z": b"last"}
    rejected = {b"/denied": b"", b"/over-etcd": bytes(2_600_000), b"/over-grpc": bytes(4_000_000)}
    for key, value in (accepted | rejected).items():
        await other.kv.put(key, value)
    await live.auth.role_add("app")
    await live.auth.role_grant_permission("app", Permission.READ, *KEYS)
    await live.auth.role_grant_permission("app", Permission.WRITE, b"/e", KEYS[1])
    for name in ("root", "app"):
        await live.auth.user_add(name, "secret")
        await live.auth.user_grant_role(name, name)
    await live.auth.enable()
    done = kvorum("keys", "rollback", "/", *copy_flags(other, live, tmp_path), "--user=app:secret")
    assert done.returncode == FAILED
    assert [line for line in done.stderr.splitlines() if line.startswith("skipped")] == [
        "skipped: /denied: this user may not write it",
        "skipped: /over-etcd: its transaction exceeds the cluster's --max-request-bytes",
        "skipped: /over-grpc: its transaction exceeds the cluster's --max-request-bytes",
    ], done.stderr
    async with Client(live.endpoints, user="app", password="secret") as app:
        assert await contents(app) == accepted


async def test_value_without_room_for_a_guard_is_never_put_unguarded(live):
    planned = plan_overwrite(live, [KeyValue(key=LONG_KEY, value=FULL_VALUE)], 1)
    skips = [batch.skip async for batch in Writer(live).write(planned, at_once=True)]
    assert (skips, await contents(live)) == ([Skip.TOO_LARGE], {})


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_change_of_a_key_that_is_not_read_yet_survives(live, is_compacted):
    names = [b"/%02d" % number for number in range(50)]
    begun = await live.kv.txn().then(*(op_put(name, b"new") for name in names)).commit()
    expected = dict.fromkeys(names[:-1], b"old")
    if is_compacted:
        expected[names[-1]] = b"concurrent"
        await live.kv.compact((await live.kv.put(names[-1], b"concurrent")).header.revision)
    else:
        await live.kv.delete(names[-1])
    wanted = [KeyValue(key=name, value=b"old") for name in names]
    batches = Writer(live).write(plan_overwrite(live, wanted, begun.header.revision), at_once=True)
    assert [one.changes[0].key async for one in batches if one.skip] == names[-1:]
    assert await contents(live) == expected
