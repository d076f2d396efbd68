"""Reads of a prefix, previous values, and the watch that lists again after a compaction."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum import AsyncEtcd, CompactedError, Etcd, Event
from kvorum.client import pages
from kvorum.errors import NoLeaderError
from kvorum.facade.loop import run
from tests.support.seeds import seeds
from tests.support.users import member_with_users
from tests.support.waiting import async_wait_until, wait_until


def compact(etcd: Etcd) -> None:
    revision = etcd.put("unrelated", "")
    etcd.call(lambda client: client.kv.compact(revision))


def test_prefix_is_read_in_every_form(etcd: Etcd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "PAGE_KEYS", 1)
    etcd.put("outside", "")
    then = [etcd.put(f"p/{key}", key) for key in "abc"][-1]
    etcd.delete("p/a")
    now = etcd.put("p/b", "new")
    entries = etcd.get_entries("p/")
    assert (entries, entries.revision) == ([etcd.get_entry("p/b"), etcd.get_entry("p/c")], now)
    assert (etcd.get_keys("p/"), etcd.count("p/"), etcd.count("q")) == (["p/b", "p/c"], 2, 0)
    assert etcd.get_prefix("p/", limit=1) == {"p/b": "new"}
    assert etcd.get_prefix("p/", revision=then) == {"p/a": "a", "p/b": "b", "p/c": "c"}
    assert etcd.get_keys("p/", revision=then, limit=2) == ["p/a", "p/b"]
    for after, keys in (("", ["p/b", "p/c"]), ("p/b", ["p/c"]), ("p/c", []), ("z", [])):
        assert etcd.get_keys("p/", after=after) == [*etcd.get_prefix("p/", after=after)] == keys
    assert [e.value for e in etcd.get_entries("", after="p/a", limit=1, revision=then)] == ["b"]
    assert etcd.get_entries("p/", revision=then).revision == then
    assert (etcd.get("p/a", revision=then), etcd.count("p/", revision=then)) == ("a", 3)
    assert etcd.get_entry("p/b", revision=then).version == 1
    compact(etcd)
    with pytest.raises(CompactedError):
        etcd.get_keys("p/", revision=then)


async def test_page_beyond_the_prefix_needs_no_further_permission() -> None:
    async with (
        member_with_users("kvorum") as (server, _),
        AsyncEtcd(server.target, user="ann", password="pw", timeout_s=30) as etcd,
    ):
        revision = await etcd.put("a", "")
        for after in ("a", "b", "z"):
            page = await etcd.get_entries("a", after=after)
            assert (page, page.revision) == ([], revision)


def test_event_has_the_previous_value_on_request(etcd: Etcd) -> None:
    with etcd.watch("a", prev_value=True) as asked, etcd.watch("a") as plain:
        for value in ("", "1"):
            etcd.put("a", value)
        etcd.delete("a")
        assert [next(asked).prev_value for _ in range(3)] == [None, "", "1"]
        assert [next(plain).prev_value for _ in range(3)] == [None] * 3


class Outage:
    """Takes a watch off its stream during a block, as a lost connection does."""

    def __init__(self, watch) -> None:
        self._watcher = watch._watcher

    async def begin(self) -> None:
        self._watcher.stream.forget(self._watcher)

    async def end(self) -> None:
        self._watcher.stream.add(self._watcher)


def apply(copy: dict[str, str], event: Event) -> None:
    assert event.prev_value in (copy.get(event.key), None)
    if event.deleted:
        del copy[event.key]
    else:
        assert copy.get(event.key) != event.value
        copy[event.key] = event.value


@pytest.mark.parametrize("timeout_s", [0, 0.05])
def test_initial_watch_reports_what_a_compaction_hid(etcd: Etcd, timeout_s: float) -> None:
    def change() -> None:
        for _ in range(rng.randrange(1, 6)):
            key = f"k/{rng.randrange(5)}"
            etcd.delete(key) if rng.random() < 0.4 else etcd.put(key, str(rng.random()))
        etcd.put("k/last", str(rng.random()))

    def is_current() -> bool:
        while event := watch.poll(timeout_s):
            apply(copy, event)
            revisions.append(event.revision)
        return copy == etcd.get_prefix("k/")

    for seed in seeds(1):
        rng, copy, revisions = random.Random(seed), {}, []
        change()
        with etcd.watch_prefix("k/", initial=True, prev_value=True) as watch:
            wait_until(is_current)
            revisions.clear()  # the first list is in key order
            for _ in range(4):
                change()
                wait_until(is_current)
                outage = Outage(watch._twin)
                run(outage.begin)
                change()
                compact(etcd)
                run(outage.end)
                wait_until(is_current)
        assert revisions == sorted(revisions)


async def test_callback_gets_a_missed_deletion(etcd: Etcd, endpoint: str) -> None:
    seen: list[Event] = []
    for key in "ab":
        etcd.put(f"k/{key}", key)
    async with AsyncEtcd(endpoint, timeout_s=30) as client:
        watch = await client.watch_prefix("k/", initial=True, prev_value=True, callback=seen.append)
        outage = Outage(watch)
        await outage.begin()
        etcd.delete("k/a")
        compact(etcd)
        await outage.end()
        await async_wait_until(lambda: len(seen) == 3)
    assert seen[2] == Event("k/a", "", True, etcd.get_entry("unrelated").mod_revision, "a")


@pytest.mark.parametrize("is_leaderless", [False, True])
async def test_deletion_at_the_compacted_revision_is_complete(
    etcd: Etcd, client: AsyncEtcd, is_leaderless: bool
) -> None:
    etcd.put("k/a", "old")
    watch = await client.watch_prefix("k/", initial=True, prev_value=True)
    revision = (await anext(watch)).revision + 1
    outage = Outage(watch)
    await outage.begin()
    etcd.delete("k/a")
    await client.client.kv.compact(revision, physical=True)
    watch._watcher.fail(NoLeaderError()) if is_leaderless else await outage.end()
    assert await watch.poll(30) == Event("k/a", "", True, revision, "old")


def test_leader_is_followed_through_handovers_and_a_compaction(etcd: Etcd) -> None:
    def next_leader() -> str | None:
        event = watch.poll(30)
        assert event.key == "boss"
        return None if event.deleted else event.value

    first = etcd.election("boss", "a").campaign()
    with etcd.watch_leader("boss") as watch, ThreadPoolExecutor() as pool:
        second = pool.submit(etcd.election("boss", "b").campaign)
        wait_until(lambda: etcd.count("boss/") == 2)
        first.proclaim("a2")
        first.release()
        second.result(30).release()
        assert [next_leader() for _ in range(4)] == ["a", "a2", "b", None]
        outage = Outage(watch._twin)
        run(outage.begin)
        etcd.election("boss", "c").campaign()
        compact(etcd)
        run(outage.end)
        assert next_leader() == "c"
