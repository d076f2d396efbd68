"""Space usage in bounded memory, and the pace of its scan, against plain lists."""

import asyncio
from collections.abc import AsyncIterator
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.ops.keys import throttle, usage_tree
from kvorum.ops.keys.browse import intersect
from kvorum.ops.keys.measurement import KEPT_MAX, Measurement, Measurements
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.sizes import Usage
from kvorum.ops.keys.usage_tree import UsageTree
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range
from tests.support.seeds import seeds


def random_key(random: Random) -> bytes:
    return bytes(random.choices(b"//ab\0\xff", k=random.randint(1, 10)))


def test_every_kept_prefix_is_exact_and_the_heavy_ones_are_kept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for seed in seeds(100):
        random = Random(seed)
        monkeypatch.setattr(usage_tree, "NODES_MAX", most := random.choice([12, 40, 1000]))
        monkeypatch.setattr(usage_tree, "DEPTH_MAX", random.choice([1, 3, 5]))
        monkeypatch.setattr(usage_tree, "LARGEST_MAX", count := random.choice([1, 4]))
        monkeypatch.setattr(usage_tree, "NAME_BYTES_MAX", longest := random.choice([6, 99]))
        root = random_key(random)[: random.randrange(3)]
        sizes = {root + random_key(random): random.randint(1, 50) for _ in range(100)}
        sizes[root + b"a/a"] = 10**6
        old = [(root + random_key(random), random.randint(1, 50)) for _ in range(50)]
        tree = UsageTree(root)
        for add, pairs in ((tree.add_key, sorted(sizes.items())), (tree.add_revision, old)):
            for pair in pairs:
                add(*pair)
                assert sum(1 for _ in tree.root.walk()) <= most
        assert tree.find(root + b"a/")
        for node in tree.root.walk():
            keys = sorted((size, key) for key, size in sizes.items() if key.startswith(node.prefix))
            revisions = [size for key, size in old if key.startswith(node.prefix)]
            total = sum(size for size, _ in keys)
            assert node.usage == Usage(len(keys), total, len(revisions), sum(revisions))
            largest = [(size, key[:longest], len(key) > longest) for size, key in keys[-count:]]
            assert sorted(node.largest) == largest
            assert tree.find(node.prefix) is node


async def test_interrupted_and_concurrent_scans_count_each_key_once() -> None:
    async def scan(ranges: list[Range], **_: object) -> AsyncIterator[KeyValue]:
        for key in keys:
            if any(is_in_range(key, one) for one in ranges):
                await asyncio.sleep(0)
                yield KeyValue(key=key)

    async def count(ranges: list[Range], **_: object) -> int:
        return sum(is_in_range(key, one) for key in keys for one in ranges)

    async def status() -> None:
        await asyncio.sleep(0)

    browser: Any = SimpleNamespace(scan=scan, count=count)
    client: Any = SimpleNamespace(maintenance=SimpleNamespace(status=status))
    for seed in seeds(20):
        random = Random(seed)
        keys = sorted({random_key(random) for _ in range(60)})
        ranges = intersect([prefix_range(b"a"), prefix_range(b"/")], prefix_range(b""))
        found = Measurement(b"", ranges)
        while not found.is_done:
            runs = [found.run(client, browser, throttled=True) for _ in range(random.randint(1, 3))]
            running = asyncio.gather(*runs, return_exceptions=True)
            for _ in range(random.randint(1, 12)):
                await asyncio.sleep(0)
            running.cancel()
            await asyncio.wait([running])
            running.exception()
        expected = [key for key in keys if key[:1] in b"a/"]
        assert found.tree.root.usage == Usage(len(expected), sum(map(len, expected)))
        assert found.total == len(expected)


def test_few_measurements_are_kept_and_that_of_all_keys_longest() -> None:
    kept = Measurements()
    everything = kept.begin(b"", [])
    everything.tree.add_key(b"a/key", 1)
    assert kept.find(b"a/") is everything
    newer = kept.begin(b"a/", [])
    assert kept.find(b"a/") is newer
    others = [kept.begin(b"%d/" % number, []) for number in range(KEPT_MAX)]
    assert (kept.find(b"a/"), kept.find(b"0/"), kept.find(b"1/")) == (everything, None, others[1])
    kept.begin(b"", [])
    assert kept.find(b"1/") is None


@pytest.mark.parametrize(("writes_per_s", "is_throttled"), [(5, False), (15, False), (40, True)])
def test_only_a_busy_cluster_throttles_a_scan(writes_per_s: int, is_throttled: bool) -> None:
    for seed in seeds(10):
        random, limit, now_s, waited_s = Random(seed), throttle.Throttle(), 0.0, 0.0
        for _ in range(500):
            delay_s = limit.delay_s(now_s, 1000 + int(now_s * writes_per_s), 600)
            now_s, waited_s = now_s + delay_s + random.uniform(0, 0.05), waited_s + delay_s
        assert (waited_s > 0) == is_throttled
