"""Paging, listing and permissions' ranges, against a sorted list of keys."""

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Iterable
from contextlib import aclosing
from itertools import count, pairwise, product
from random import Random
from statistics import mean
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.console.diffs import side_by_side
from kvorum.ops.doctor.activity import REQUESTS, WAL_FSYNC, Activity
from kvorum.ops.keys import browse, pager, reader, throttle
from kvorum.ops.keys.browse import Browser, Child, intersect, prefix_below
from kvorum.ops.keys.names import format_key, parse_key
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.reader import read
from kvorum.ops.status.http_probes import HttpProbe
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_range
from kvorum.proto.rpc_pb2 import RangeResponse
from tests.support.seeds import SEED, seeds

ALPHABET = b"\x00/0a\xff"


class Keyspace:
    """A client of sorted keys, which records how many stock etcd would walk over in each range."""

    def __init__(self, keys: Iterable[bytes]) -> None:
        self.keys, self.round_trips = sorted(set(keys)), 0.0
        self.walks: list[int] = []
        self.granted = [prefix_range(b"")]
        self.revision: Callable[[], int] = lambda: 2
        self.lags: Callable[[], bool] = lambda: False
        self.client: Any = SimpleNamespace(kv=self, maintenance=self, endpoints=["member"])

    async def busiest(self, *_: object, **__: object) -> None:
        """By answering this it passes for Kvorum."""

    async def get(
        self, key: bytes, end: bytes, *, limit: int, serializable: bool = False, **_: object
    ) -> RangeResponse:
        # The ranges of a survey share their round trips.
        self.round_trips += 1 / browse.SURVEY_OPS if limit == 1 else 1
        if serializable and self.lags():
            return RangeResponse(header={"revision": 1})
        return self._range(key, end, limit)

    def _range(self, key: bytes, end: bytes, limit: int) -> RangeResponse:
        assert intersect(self.granted, (key, end)) == [(key, end)]
        first = bisect_left(self.keys, key)
        last = len(self.keys) if end == EVERYTHING_AFTER else bisect_left(self.keys, end)
        self.walks.append(found := last - first)
        kvs = [KeyValue(key=one) for one in self.keys[first : min(last, first + limit)]]
        header = {"revision": self.revision()}
        return RangeResponse(header=header, kvs=kvs, count=found, more=found > limit)


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(browse, "KVORUM_PAUSE", 0)
    monkeypatch.setattr(pager, "PAGE_KEYS", 250)
    monkeypatch.setattr(pager, "LARGE_PAGE_KEYS", 250)


def random_key(random: Random, longest: int = 6) -> bytes:
    return bytes(random.choices(ALPHABET, k=random.randint(1, longest)))


def random_range(random: Random) -> Range:
    key = random_key(random, 2)
    ends = [b"", EVERYTHING_AFTER, random_key(random, 3), prefix_range(key)[1]]
    return key, random.choice(ends)


def skewed_keys(random: Random) -> list[bytes]:
    """Scattered keys, and clusters of them under stems of any length."""
    stems = [b"", *(random_key(random, random.choice([2, 5, 40])) for _ in range(3))]
    return [stem + random_key(random) for stem in stems for _ in range(random.randrange(40))]


@pytest.mark.slow
async def test_browse_matches_model_with_any_cached_state(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(browse, "SURVEY_BYTES", b"0ab")
    for seed in seeds(25):
        random = Random(seed)
        for name in ("SPANS_MAX", "SPAN_KEY_BYTES_MAX", "EMPTY_WINDOWS"):
            monkeypatch.setattr(pager, name, random.choice([2, 5, 30]))
        for name in ("PROBE_KEYS", "SURVEY_OPS"):
            monkeypatch.setattr(browse, name, random.choice([1, 2, 7]))
        for module in (browse, reader):
            monkeypatch.setattr(module, "WINDOW_KEYS", random.choice([2, 9, 40]))
        for name in ("PAGE_KEYS", "LARGE_PAGE_KEYS"):
            monkeypatch.setattr(pager, name, random.choice([1, 2, 7]))
        space = Keyspace([])
        space.lags = lambda: random.random() < 0.1  # noqa: B023
        browser = Browser(space.client)
        for _ in range(4):
            kept = random.sample(space.keys, len(space.keys) // 2)
            space.keys = sorted({*kept, *skewed_keys(random)})
            limited = [random_range(random) for _ in range(random.randint(1, 4))]
            space.granted = random.choice([limited, [prefix_range(b"")]])
            await check_against_model(space, browser, random_key(random, 3)[1:])


async def check_against_model(space: Keyspace, browser: Browser, prefix: bytes) -> None:
    ranges = intersect(space.granted, prefix_range(prefix))
    assert all(one[1] != EVERYTHING_AFTER and one[1] < other[0] for one, other in pairwise(ranges))
    keys = [
        key
        for key in space.keys
        if key.startswith(prefix) and any(is_in_range(key, one) for one in space.granted)
    ]
    children = [
        Child(key, False) if (below := prefix_below(prefix, key)) == prefix else Child(below, True)
        for key in keys
    ]

    async def scan() -> list[bytes]:
        return [kv.key async for kv in browser.scan(ranges)]

    assert [one async for one in browser.children(prefix, ranges)] == list(dict.fromkeys(children))
    assert tuple(await asyncio.gather(scan(), browser.count(ranges))) == (keys, len(keys))
    assert [kv.key for one in ranges async for kv in read(space.client, one)] == keys


def large_keyspace(shape: str, seed: int) -> list[bytes]:
    random = Random(seed)
    names = [bytes(random.choices(range(97, 123), k=random.randint(3, 12))) for _ in range(20)]
    return {
        "nested": lambda: [b"/%b/%b/%04d" % one for one in product(names, names, range(25))],
        "flat": lambda: [b"user:%d" % n for n in range(10_000)],
        "binary": lambda: [random.randbytes(16) for _ in range(10_000)],
        "skewed": lambda: [
            b"/registry/%b/%b/%b-%b" % (kind, space, kind, random.randbytes(8).hex().encode())
            for (one, kind), (other, space) in product(enumerate(names, 1), repeat=2)
            for _ in range(1800 // one**2 // other)
        ],
    }[shape]()


@pytest.mark.extended
@pytest.mark.parametrize(
    ("shape", "samples"), [("nested", 3), ("flat", 0), ("binary", 0), ("skewed", 12)]
)
async def test_large_walks_stop_once_key_shape_is_known(
    shape: str, samples: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A first visit costs more if small prefixes happen to sort just before a large one.

    Each can fill the page of a window that also covers the large one, which is then walked again.
    So the mean of fixed samples and one random keyspace has a tighter bound than each of them.
    """
    monkeypatch.setattr(browse, "WINDOW_KEYS", 400)
    monkeypatch.setattr(reader, "WINDOW_KEYS", 400)
    costs = [await measure_visits(large_keyspace(shape, seed)) for seed in (*range(samples), SEED)]
    for visit, walks_mean, round_trips_max in (
        ("open", 3, 300),
        ("open again", 0, 100),
        ("search", 3, 2000),
        ("search again", 0, 500),
        ("read", 4, 2000),
    ):
        walks, round_trips = zip(*(cost[visit] for cost in costs), strict=True)
        assert mean(walks) <= walks_mean, visit
        assert max(walks) <= 2 * walks_mean, visit
        assert max(round_trips) < round_trips_max, visit


async def measure_visits(keys: list[bytes]) -> dict[str, tuple[float, float]]:
    """Return each visit's large walks, in multiples of all keys, and its round trips."""
    space, everything = Keyspace(keys), [prefix_range(b"")]
    browser, total = Browser(space.client), len(space.keys)

    async def open_two_levels() -> None:
        prefix = b""
        for _ in range(2):
            async with aclosing(browser.children(prefix, [prefix_range(prefix)])) as listing:
                page = [child for _ in range(100) if (child := await anext(listing, None))]
            prefix = page[0].path

    async def search() -> None:
        assert await browser.count(everything) == total
        assert sum([1 async for _ in browser.scan(everything)]) == total

    async def read_all() -> None:
        assert sum([1 async for _ in read(space.client, everything[0])]) == total

    costs = {}
    for visit, work in (
        ("open", open_two_levels),
        ("open again", open_two_levels),
        ("search", search),
        ("search again", search),
        ("read", read_all),
    ):
        space.walks, space.round_trips = [], 0
        await work()
        walked = sum(walk for walk in space.walks if walk > browse.WINDOW_KEYS)
        costs[visit] = walked / total, space.round_trips
    return costs


async def test_scans_are_serialized_and_pause_in_proportion_to_work(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    space, pauses = Keyspace(b"%d" % n for n in range(2000)), []
    sleep, browser = asyncio.sleep, Browser(space.client)

    async def pause(seconds: float) -> None:
        requests = space.round_trips
        await sleep(0)
        assert space.round_trips == requests
        pauses.append(seconds)

    async def scan() -> None:
        async for _ in browser.scan([prefix_range(b"")]):
            pass

    await scan()
    monkeypatch.setattr(browse, "KVORUM_PAUSE", 3)
    monkeypatch.setattr(browse, "monotonic", lambda: sum(space.walks) / 1e6)
    monkeypatch.setattr(asyncio, "sleep", pause)
    space.walks = []
    await asyncio.gather(scan(), scan())
    assert 2 < sum(pauses) / browse.monotonic() <= 3  # type: ignore[attr-defined]


@pytest.mark.slow
async def test_search_of_nested_keys_wastes_few_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pager, "LARGE_PAGE_KEYS", 200)
    names = [bytes(Random(seed).choices(range(97, 123), k=8)) for seed in range(50)]
    space = Keyspace(b"/%b/%b/%07d" % one for one in product(names[:20], names, range(100)))
    browser, everything, get = Browser(space.client), [prefix_range(b"")], space.get

    async def slow_get(*keys: bytes, **options: Any) -> RangeResponse:
        await asyncio.sleep(0)
        return await get(*keys, **options)

    space.get = slow_get  # type: ignore[assignment,method-assign]
    counting = asyncio.create_task(browser.count(everything))
    assert sum([1 async for _ in browser.scan(everything)]) == await counting == 100_000
    assert len(space.walks) <= 1900


async def test_round_trip_is_not_taken_for_work(monkeypatch: pytest.MonkeyPatch) -> None:
    space, pauses = Keyspace(b"%d" % n for n in range(2000)), []

    async def pause(seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr(browse, "KVORUM_PAUSE", 3)
    monkeypatch.setattr(browse, "monotonic", lambda: space.round_trips / 32)
    monkeypatch.setattr(asyncio, "sleep", pause)
    assert [kv.key async for kv in Browser(space.client).scan([prefix_range(b"")])] == space.keys
    assert set(pauses) == {0}


async def test_concurrent_listings_share_the_bound_on_loaded_values() -> None:
    space, loaded = Keyspace(b"%d" % n for n in range(200)), [0]
    browser, get = Browser(space.client), space.get

    async def slow_get(key: bytes, end: bytes = b"", limit: int = 1, **_: bool) -> Any:
        loaded.append(loaded[-1] + limit)
        await asyncio.sleep(0)
        loaded.append(loaded[-1] - limit)
        return await get(key, end or key + b"\0", limit=limit)

    async def show_table() -> None:
        names = [child.path async for child in browser.children(b"", [prefix_range(b"")])]
        assert [kv.key for kv in await browser.fetch(names[:10])] == space.keys[:10]

    space.get = slow_get  # type: ignore[assignment,method-assign]
    await asyncio.gather(*(show_table() for _ in range(10)))
    assert max(loaded) == browse.LISTINGS_MAX * browse.PROBE_KEYS


@pytest.mark.slow
@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.parametrize("throttled", [False, True])
async def test_scans_together_keep_the_rate_limit_only_while_the_cluster_takes_writes(
    monkeypatch: pytest.MonkeyPatch, is_written: bool, throttled: bool
) -> None:
    now_s, sleep = 0.0, asyncio.sleep

    async def advance(seconds: float) -> None:
        nonlocal now_s
        until_s = now_s + seconds
        await sleep(0)
        now_s = max(now_s, until_s)

    async def scan(browser: Browser, keys: list[bytes]) -> None:
        found = browser.scan([prefix_range(b"")], throttled=throttled)
        assert [kv.key async for kv in found] == keys

    monkeypatch.setattr(browse, "monotonic", lambda: now_s)
    monkeypatch.setattr(asyncio, "sleep", advance)
    monkeypatch.setattr(throttle, "BURST_KEYS", 1000)
    for seed in seeds(3):
        random, now_s = Random(seed), 0.0
        space = Keyspace(random.randbytes(4) for _ in range(random.randrange(4000, 8000)))
        if is_written:
            space.revision = count(2, 100).__next__
        browser, scans = Browser(space.client), random.randint(1, 3)
        await asyncio.gather(*(scan(browser, space.keys) for _ in range(scans)))
        # Neither the first page nor the last of each scan is waited for.
        limited = scans * (len(space.keys) - 250) - throttle.BURST_KEYS - 250
        least_s = limited / throttle.KEYS_PER_S
        assert least_s <= now_s < 3 * least_s if is_written and throttled else now_s == 0
        assert browser.throttle.is_active == (is_written and throttled)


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
