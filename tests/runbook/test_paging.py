"""How many keys `kvorum` reads per request, and how many requests a command sends."""

from random import Random

import pytest

from kvorum.client import Client, ClientOptions, op_put
from kvorum.ops.keys import reader
from kvorum.proto.ranges import prefix_range
from tests.runbook.test_rolling_operations import counter
from tests.support.cluster import start_member
from tests.support.ops_cli import DONE, kvorum
from tests.support.runbook.writer import Writer

EVERYTHING = prefix_range(b"")


async def fill(client, keys, value_bytes):
    for at in range(0, len(keys), 50):
        puts = (op_put(key, bytes(value_bytes)) for key in keys[at : at + 50])
        await client.kv.txn().then(*puts).commit()


def numbered(prefix, count):
    return [b"%b%04d" % (prefix, number) for number in range(count)]


async def limits_of_read(client, **options):
    """Read all keys, and return the limit of each request."""
    limits, get = [], type(client.kv).get

    def recorded(*args, **named):
        limits.append(named["limit"])
        return get(*args, **named)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(client.kv), "get", recorded)
        keys = [kv.key async for kv in reader.read(client, EVERYTHING, **options)]
    assert keys == [kv.key for kv in (await client.kv.get(*EVERYTHING, keys_only=True)).kvs]
    return limits


async def test_pages_follow_the_size_of_the_values_and_shrink_after_a_failure():
    with start_member("stock3.6") as server:
        async with Client([server.client_url]) as client:
            await fill(client, numbered(b"a", 20) + numbered(b"c", 60), 10)
            await fill(client, numbered(b"b", 240), 17_000)
            assert await limits_of_read(client) == [20, 200, 20, 20, 20, 200]
        options = ClientOptions(receive_bytes_max=1_000_000)
        async with Client([server.client_url], options=options) as client:
            assert await limits_of_read(client) == [20, 200] + [20] * 15


@pytest.mark.parametrize("kind", ["kvorum3.6", "stock3.6"])
async def test_pages_without_values_stay_small_only_on_a_large_stock_member(kind, monkeypatch):
    with start_member(kind) as server:
        async with Client([server.client_url]) as client:
            await fill(client, numbered(b"a", 60), 10)
            assert await limits_of_read(client, keys_only=True) == [20, 200]
            monkeypatch.setattr(reader, "SMALL_DATABASE_BYTES", 1)
            monkeypatch.setattr(reader, "PROBE_S_MAX", 60)
            expected = [20, 20, 20] if kind == "stock3.6" else [20, 200]
            assert await limits_of_read(client, keys_only=True) == expected


async def test_long_read_reports_its_progress(monkeypatch):
    monkeypatch.setattr(reader, "REPORT_INTERVAL_S", 0)
    with start_member("stock3.6") as server:
        async with Client([server.client_url]) as client:
            await fill(client, numbered(b"a", 60), 10)
            token = reader.read_progress.set((lines := []).append)
            await limits_of_read(client)
            reader.read_progress.reset(token)
    assert lines == [f"  read {count} of 60 keys from {server.client_url}" for count in (20, 60)]


@pytest.mark.extended
async def test_top_and_defrag_of_100_000_small_keys_send_at_most_1200_requests():
    random = Random(0)
    kinds = ("events", "events", "pods", "pods", "leases", "secrets", "services/endpoints")
    owners = [f"ns-{random.getrandbits(20):x}/{random.getrandbits(28):x}" for _ in range(200)]
    keys = [
        f"/registry/{random.choice(kinds)}/{random.choice(owners)}-{random.getrandbits(56):x}"
        for _ in range(100_000)
    ]
    ranges = r'grpc_server_started_total{grpc_method="Range".*}'
    with start_member("stock3.6", "--unsafe-no-fsync") as server:
        async with Client([server.client_url]) as client:
            await fill(client, [key.encode() for key in keys], 300)
        for command in ("keys top", "defrag"):
            before = counter(server.client_url, ranges)
            with Writer([server.client_url]):
                done = kvorum(*command.split(), f"--endpoints={server.client_url}")
            assert done.returncode == DONE, done.stderr
            sent = counter(server.client_url, ranges) - before
            assert 500 <= sent <= 1200, command
