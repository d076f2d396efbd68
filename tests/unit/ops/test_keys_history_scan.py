"""The size of a member's history, which is read without the values that a revision deletes."""

from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from random import Random

import pytest

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.ops.keys import history_scan, reader
from kvorum.ops.keys.browse import Browser
from kvorum.ops.keys.measurement import Measurement
from kvorum.ops.keys.sizes import Usage
from kvorum.proto.ranges import prefix_range
from tests.support.embed.clusters import member_of, new_url
from tests.support.seeds import SEED


@pytest.fixture
async def client(tmp_path, monkeypatch) -> AsyncIterator[Client]:
    monkeypatch.setattr(reader, "PROGRESS_S", 0.02)
    async with (
        member_of(tmp_path, "m1", {"m1": new_url()}) as member,
        Client(member.client_urls) as connected,
    ):
        yield connected


def measurement_of(*prefixes: bytes) -> Measurement:
    measurement = Measurement(b"", [prefix_range(prefix) for prefix in prefixes])
    measurement.wants_history = True
    return measurement


async def test_deleted_prefix_is_counted_without_prev_kv(client, monkeypatch) -> None:
    for number in range(5):
        revision = (await client.kv.put(b"a/%d" % number, bytes(9_997))).header.revision
    await client.kv.compact(revision)
    await client.kv.delete(*prefix_range(b"a/"))
    watch, asked = client.watch, []

    def noting_watch(*args, **options):
        asked.append(options.get("prev_kv", False))
        return watch(*args, **options)

    monkeypatch.setattr(client, "watch", noting_watch)
    measurement = measurement_of(b"")
    await measurement.run(client, Browser(client), throttled=False)
    assert measurement.tree.find(b"a/").usage == Usage(0, 0, 5, 50_000)
    assert asked == [False]


async def test_interrupted_scan_counts_each_replaced_value_once(client, monkeypatch) -> None:
    rng, replaced = Random(SEED), []
    for turn in range(80):
        key = b"%c/%d" % (rng.choice(b"abc"), rng.randrange(6))
        if rng.random() < 0.2:
            response = await client.kv.delete(key, prev_kv=True)
            replaced += response.prev_kvs
        else:
            response = await client.kv.put(key, bytes(rng.randrange(99)), prev_kv=True)
            replaced.append(response.prev_kv)
        if turn == 30:
            await client.kv.compact(response.header.revision)
            replaced.clear()

    def interrupted(stream):
        async def read(*args, **options):
            async with aclosing(stream(*args, **options)) as items:
                async for item in items:
                    yield item
                    if options.get("revision"):  # a write after the history's end does not count
                        await client.kv.put(item.key, b"later")
                    if rng.random() < 0.3:
                        raise InterruptedError

        return read

    measurement, browser = measurement_of(b"a/", b"c/"), Browser(client)
    monkeypatch.setattr(browser, "scan", interrupted(browser.scan))
    monkeypatch.setattr(history_scan, "changes", interrupted(reader.changes))
    while not measurement.is_done:
        with suppress(InterruptedError):
            await measurement.run(client, browser, throttled=False)
    for prefix in (b"a/", b"c/"):
        sizes = [len(kv.key + kv.value) for kv in replaced if kv.key.startswith(prefix)]
        usage = measurement.tree.find(prefix).usage
        assert (usage.revisions, usage.revisions_bytes) == (len(sizes), sum(sizes))


@pytest.mark.parametrize("revisions", [[6], [4, 6]])
async def test_overtaken_scan_starts_again_once(client, revisions, monkeypatch) -> None:
    for _ in range(7):
        await client.kv.put(b"k", bytes(9))
    await client.kv.compact(2)
    pending = list(revisions)

    async def after_a_compaction(*args):
        if pending:
            await client.kv.compact(pending.pop(0))
        async for event in reader.changes(*args):
            yield event

    monkeypatch.setattr(history_scan, "changes", after_a_compaction)
    measurement, browser = measurement_of(b""), Browser(client)
    if len(revisions) > 1:
        with pytest.raises(CompactedError):
            await measurement.run(client, browser, throttled=False)
        assert not measurement.is_done
    await measurement.run(client, browser, throttled=False)
    assert measurement.tree.root.usage == Usage(1, 10, 2, 20)
