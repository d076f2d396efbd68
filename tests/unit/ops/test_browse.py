"""Paging, listing and permissions' ranges, against a sorted list of keys."""

from __future__ import annotations

from bisect import bisect_left
from itertools import pairwise, product
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.console.values import side_by_side
from kvorum.ops.doctor.activity import REQUESTS, WAL_FSYNC, Activity
from kvorum.ops.doctor.http_probes import HttpProbe
from kvorum.ops.keys import browse, reader
from kvorum.ops.keys.browse import Child, intersect, list_children, prefix_below
from kvorum.ops.keys.names import format_key, parse_key
from kvorum.ops.keys.reader import Range, is_in_range, read
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_range
from kvorum.proto.rpc_pb2 import RangeResponse
from tests.seeds import seeds

ALPHABET = b"\x00/0a\xff"


class Keyspace:
    """A client of sorted keys, which counts the keys that stock etcd would walk over."""

    def __init__(self, keys: list[bytes]) -> None:
        self.keys, self.walked, self.requests = sorted(set(keys)), 0, 0
        self.client: Any = SimpleNamespace(kv=self)

    async def get(self, key: bytes, end: bytes, *, limit: int, **_: object) -> RangeResponse:
        first = bisect_left(self.keys, key)
        last = (
            len(self.keys)
            if end == EVERYTHING_AFTER
            else bisect_left(self.keys, end or key + b"\0")
        )
        assert first <= last
        self.walked, self.requests = self.walked + last - first, self.requests + 1
        kvs = [KeyValue(key=one) for one in self.keys[first : min(last, first + limit)]]
        return RangeResponse(kvs=kvs, count=last - first, more=last - first > limit)


def random_key(random: Random, longest: int = 6) -> bytes:
    return bytes(random.choices(ALPHABET, k=random.randint(1, longest)))


def random_range(random: Random) -> Range:
    key = random_key(random, 2)
    ends = [b"", EVERYTHING_AFTER, random_key(random, 3), prefix_range(key)[1]]
    return key, random.choice(ends)


async def test_windowed_reads_and_listings_equal_the_model(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("WINDOW_KEYS", "PAGE_KEYS_FIRST", "PAGE_KEYS_MAX"):
        monkeypatch.setattr(reader, name, 3)
    monkeypatch.setattr(browse, "PROBE_KEYS", 2)
    for seed in seeds(200):
        random = Random(seed)
        space = Keyspace([random_key(random) for _ in range(random.randrange(150))])
        prefix = random_key(random, 2)[1:]
        granted = [random_range(random) for _ in range(random.randint(1, 4))]
        ranges = intersect(granted, prefix_range(prefix))
        assert all(
            one[1] != EVERYTHING_AFTER and one[1] < other[0] for one, other in pairwise(ranges)
        )
        keys = [
            key
            for key in space.keys
            if key.startswith(prefix) and any(is_in_range(key, one) for one in granted)
        ]
        assert [kv.key for one in ranges async for kv in read(space.client, one)] == keys
        children = [
            Child(key, False)
            if (below := prefix_below(prefix, key)) == prefix
            else Child(below, True)
            for key in keys
        ]
        listed = [child async for child in list_children(space.client, prefix, ranges)]
        assert listed == list(dict.fromkeys(children))


async def test_large_range_is_walked_a_few_times_not_once_per_request() -> None:
    random = Random(1)
    names = [bytes(random.choices(range(97, 123), k=8)) for _ in range(100)]
    space = Keyspace([b"/%b/%04d" % pair for pair in product(names, range(1000))])
    everything = prefix_range(b"")
    assert len([one async for one in list_children(space.client, b"", [everything])]) == 100
    assert space.walked < 10 * len(space.keys)  # 50 times without windows
    assert space.requests < 500
    space.walked = 0
    assert sum([1 async for _ in read(space.client, everything)]) == len(space.keys)
    assert space.walked < 5 * len(space.keys)


def test_formatted_key_parses_back() -> None:
    for seed in seeds(500):
        random = Random(seed)
        parts = [b'"', b"\\", b" ", b"a", b"\n", b"\xff", "é\u202e\ufffd".encode(), b"\xed\xa0\x80"]
        key = b"".join(random.choices(parts, k=random.randrange(4)))
        assert parse_key(format_key(key)) == key


def test_side_by_side_diff_turns_the_old_text_into_the_new() -> None:
    for seed in seeds(300):
        random = Random(seed)
        old, new = (random.choices("aaaaaab", k=random.randrange(30)) for _ in range(2))
        rows = list(side_by_side("\n".join(old), "\n".join(new)))
        kept = []
        for side, lines in ((1, old), (2, new)):
            assert all(lines[row[side][0] - 1] == row[side][1] for row in rows if row[side])
            changed = {row[side][0] for row in rows if row[0] and row[side]}
            kept.append([line for number, line in enumerate(lines, 1) if number not in changed])
        assert (kept[0], bool(rows)) == (kept[1], old != new)


def test_activity_has_rates_between_probes_and_none_across_a_restart() -> None:
    def probe(requests: int, fast: int, slow: int) -> dict[int, HttpProbe]:
        values = {f'{REQUESTS}{{grpc_method="Put"}}': requests, f"{WAL_FSYNC}_count": fast + slow}
        values |= {
            f'{WAL_FSYNC}_bucket{{le="0.001"}}': fast,
            f'{WAL_FSYNC}_bucket{{le="1"}}': fast + slow,
        }
        return {1: HttpProbe(values=values)}

    activity = Activity()
    for time_s, counters in enumerate([(10, 0, 50), (30, 9, 50), (2, 1, 0), (6, 1, 1)]):
        activity.add(2.0 * time_s, probe(*counters), 0)
    rates = [(one.requests_per_s, one.fsync_p99_s) for one in activity.samples]
    assert rates == [(None, None), (10, 0.001), (None, None), (2, 1)]
