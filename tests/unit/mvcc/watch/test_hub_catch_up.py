"""What catch-up costs, in rows read and in rounds, while writes go on."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.mvcc.watch.interfaces import WatchLimits
from kvorum.proto.ranges import prefix_range
from kvorum.proto.rpc_pb2 import WatchRequest
from tests.support.params import extended
from tests.support.seeds import SEED
from tests.unit.mvcc.watch.hubs import Client, Member, member

pytestmark = pytest.mark.pure

PREFIXES = 50
LIMITS = WatchLimits(rows_per_round_max=200, read_bytes_max=256 * 1024)
ONLY_SWEEPS = replace(LIMITS, revisions_per_lookup_row=10**9)
SHAPES = {"small values": (12_000, 1, 10), "large values": (100, 12, 8_000)}
"""Revisions, their rows, and the bytes of a value. A pass takes at most `PASS_ROUNDS`."""
PASS_ROUNDS = 70


class Run:
    """A member with history, a list of its changes, and the count of the rows read from it."""

    def __init__(self, m: Member, shape: tuple[int, int, int]) -> None:
        self.m, self.random = m, Random(SEED)
        revisions, rows, value_bytes = shape
        self._value = bytes(value_bytes)
        self.changes: list[tuple[int, bytes]] = []
        self.watches: dict[Client, list[tuple[bytes, int]]] = {}
        self.rows_read = 0
        for _ in range(revisions):
            self.write(rows)
        m.store.backend.commit()
        self.scan = m.store.backend.scan

    def counting_scan(self, *args: Any, **options: Any) -> Iterator[list[Any]]:
        for chunk in self.scan(*args, **options):
            self.rows_read += len(chunk)
            yield chunk

    def any_key(self) -> bytes:
        return b"%02d/%d" % (self.random.randrange(PREFIXES), self.random.randrange(10))

    def write(self, rows: int) -> None:
        keys = list(dict.fromkeys(self.any_key() for _ in range(rows)))
        revision = self.m.txn([(key, self._value) for key in keys])
        self.changes += ((revision, key) for key in keys)

    def watch(self, start: int, name: bytes, client: Client | None = None) -> Client:
        """Watch a key, or a prefix that ends with a slash."""
        client = client or self.m.client()
        client.create(
            *(prefix_range(name) if name.endswith(b"/") else [name]), start_revision=start
        )
        self.watches.setdefault(client, []).append((name, start))
        return client

    def anywhere(self) -> int:
        return self.random.randint(2, self.m.store.revision)

    def until(
        self, is_done: Callable[[], object], rounds_max: int, each: Callable[[], object] = int
    ) -> None:
        """Alternate `each`, a write and a round."""
        for _ in range(rounds_max):
            each()
            self.write(1)
            self.m.hub.sync_round()
            if is_done():
                return
        pytest.fail(f"not done after {rounds_max} rounds and {self.passes():.1f} passes")

    def is_synced(self) -> bool:
        statistics = self.m.hub.statistics()
        return not statistics.unsynced + statistics.stalled

    def passes(self) -> float:
        return self.rows_read / len(self.changes)

    def check_events(self) -> None:
        changes_of: dict[bytes, list[tuple[int, bytes]]] = {}
        for revision, key in self.changes:
            for name in (key, key[:3]):
                changes_of.setdefault(name, []).append((revision, key))
        for client, watches in self.watches.items():
            got: list[list[tuple[int, bytes]]] = [[] for _ in watches]
            for response in client.responses:
                got[response.watch_id] += ((e.kv.mod_revision, e.kv.key) for e in response.events)
            assert got == [
                [change for change in changes_of.get(name, ()) if change[0] >= start]
                for name, start in watches
            ]


def has_caught_up(client: Client) -> Callable[[], bool]:
    """Return a condition: a progress request is answered once all watchers are synced."""
    client.request_progress()
    return lambda: any(response.watch_id == -1 for response in client.responses)


@pytest.fixture(params=["large values", extended("small values")])
def run(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    with member(ONLY_SWEEPS) as m:
        run = Run(m, SHAPES[request.param])
        monkeypatch.setattr(type(m.store.backend), "scan", run.counting_scan)
        yield run


with_and_without_lookups = pytest.mark.parametrize("limits", [LIMITS, ONLY_SWEEPS], ids="+-")


def test_sparse_watchers_need_no_sweep_and_get_one_response_each(run: Run) -> None:
    run.m.hub.limits = LIMITS
    names = [b"%02d/%d" % (number, number % 10) for number in range(PREFIXES)]
    clients = [run.watch(2, name) for name in (*names, b"quiet/")]
    run.m.catch_up()
    assert run.rows_read == 0
    assert max(sum(bool(r.events) for r in client.responses) for client in clients) == 1
    run.check_events()


def test_watchers_of_many_unchanged_keys_share_a_sweep() -> None:
    with member(replace(LIMITS, work_per_round_max=2_000)) as m:
        for prefix in range(40):
            start = m.txn([(b"%02d/%d" % (prefix, number), b"") for number in range(90)]) + 1
        for _ in range(400):
            m.txn([(b"other", b"")])
        client = m.client()
        for prefix in range(40):
            client.create(*prefix_range(b"%02d/" % prefix), start_revision=start)
        assert not all(m.hub.sync_round() for _ in range(8))


def test_lookups_of_one_connection_starve_neither_sweeps_nor_other_lookups(run: Run) -> None:
    def arrive() -> None:
        for _ in range(15):
            greedy.create(b"quiet%d" % run.random.getrandbits(64), start_revision=2)

    run.m.hub.limits, greedy = replace(LIMITS, work_per_round_max=1_000), run.m.client()
    for _ in range(50):
        arrive()
    run.until(has_caught_up(run.watch(2, run.any_key())), 2, arrive)
    dense = run.m.watch(b"0", b"1", start_revision=2)
    run.until(has_caught_up(dense), 3 * PASS_ROUNDS, arrive)
    assert greedy.stream.unsynced


@with_and_without_lookups
def test_catch_up_from_many_positions_reads_history_about_once(run: Run, limits) -> None:
    run.m.hub.limits = limits
    for number in range(1_500):
        name = (run.any_key(), run.any_key()[:3])[number % 2] if number < 200 else b"q%d" % number
        run.watch(run.anywhere(), name)
    run.until(run.is_synced, 3 * PASS_ROUNDS)
    assert run.passes() < 2
    run.check_events()


@pytest.mark.parametrize("arrivals", [0, 1])
def test_catch_up_of_nearly_synced_watchers_does_not_wait_for_the_oldest(
    run: Run, arrivals: int
) -> None:
    def arrive() -> None:
        for _ in range(arrivals):
            run.watch(run.m.store.revision, b"quiet")

    for _ in range(50):
        run.watch(run.anywhere() // 2, run.any_key())
    for _ in range(40):
        run.write(1)
    near = run.m.client()
    for behind in range(40):
        run.watch(run.m.store.revision - behind, run.any_key()[:3], near)
    run.until(has_caught_up(near), 20, arrive)
    assert not run.is_synced()


@pytest.mark.parametrize("arrivals", ["oldest", "nearly synced", "anywhere"])
def test_catch_up_is_not_starved_by_watchers_that_keep_arriving(run: Run, arrivals: str) -> None:
    def arrive() -> None:
        starts = {"oldest": 2, "nearly synced": run.m.store.revision, "anywhere": run.anywhere()}
        run.watch(starts[arrivals], b"quiet")

    first = run.m.client()
    for _ in range(50):
        run.watch(run.anywhere(), run.any_key(), first)
    run.until(has_caught_up(first), 3 * PASS_ROUNDS, arrive)
    run.until(run.is_synced, 3 * PASS_ROUNDS)
    assert run.passes() < 4.5, "three sweeps, and near rounds of up to one and a half windows"
    run.check_events()


def test_catch_up_of_a_slow_client_keeps_its_watchers_together(run: Run) -> None:
    slow = run.m.client()
    for _ in range(100):
        run.watch(run.anywhere(), run.any_key(), slow)
    slow.capacity = 1

    def read_sometimes() -> None:
        if slow.stream.is_blocked and run.random.random() < 0.3:
            slow.drain(100)

    run.until(run.is_synced, 10 * PASS_ROUNDS, read_sometimes)
    assert run.passes() < 3
    slow.drain()
    run.m.catch_up()
    run.check_events()


def test_catch_up_neither_waits_nor_reads_for_paused_clients(run: Run) -> None:
    paused = [run.watch(run.anywhere() // 2, run.any_key()[:3]) for _ in range(50)]
    for client in paused:
        client.capacity = 1
    run.until(has_caught_up(run.watch(2, run.any_key())), 3 * PASS_ROUNDS)
    assert run.passes() < 2
    run.rows_read = 0
    assert (run.m.hub.sync_round(), run.rows_read) == (False, 0)
    for client in paused:
        client.drain()
    run.until(run.is_synced, 3 * PASS_ROUNDS)
    assert run.passes() < 2
    run.check_events()


@pytest.mark.parametrize("kind", ["one stream", "many streams", "overlapping ranges"])
def test_catch_up_gives_a_connection_with_many_watchers_one_share(run: Run, kind: str) -> None:
    def send_slowly(_: object) -> bool:
        run.m.now_s += 0.001
        return True

    run.m.hub.limits = replace(LIMITS, work_per_round_max=1_000)
    sink = SimpleNamespace(send=send_slowly, send_parts=send_slowly)
    streams = [run.m.hub.new_stream(sink, client="greedy") for _ in range(500)]
    for number, stream in enumerate(streams):
        end = b"z%d" % number if kind == "overlapping ranges" else b"z"
        create = {"key": b"0", "range_end": end, "start_revision": 2}
        (streams[0] if kind == "one stream" else stream).handle(WatchRequest(create_request=create))
    modest = run.watch(2, run.any_key())
    run.until(has_caught_up(modest), 3 * PASS_ROUNDS // 2)
    assert streams[0].unsynced
    run.check_events()


def test_catch_up_of_a_connection_does_not_wait_for_the_sweeps_of_another(run: Run) -> None:
    """The other keeps both sweeps busy, while this one's buffer is full after each response."""
    other, paused = run.m.client(), run.watch(2, run.any_key()[:3])
    paused.capacity = 1

    def arrive_and_read() -> None:
        run.watch(run.anywhere(), b"quiet", other)
        if paused.stream.stalled and run.random.random() < 0.5:
            paused.drain(1)

    stream = paused.stream
    run.until(lambda: not (stream.unsynced or stream.stalled), 12 * PASS_ROUNDS, arrive_and_read)
    run.check_events()


def test_catch_up_of_connections_with_many_watchers_still_shares_reads(run: Run) -> None:
    run.m.hub._lanes[0].rounds_max = 0.002  # two responses
    for _ in range(40):
        client, name, start = run.m.client(), run.any_key()[:3], run.anywhere()
        for _ in range(4):
            run.watch(start, name, client)
    run.watch(2, run.any_key())
    run.until(run.is_synced, 10 * PASS_ROUNDS)
    assert run.passes() < 3 * 2, "a sweep in the first lane, two in the second; unshared, 20"
    run.check_events()


@pytest.mark.parametrize("limits", [LIMITS, ONLY_SWEEPS], ids=["lookup", "sweep"])
def test_only_the_connection_of_a_lagging_watcher_is_catching_up(limits: WatchLimits) -> None:
    with member(limits) as m:
        for number in range(300):
            m.put(b"%d" % number)
        m.client(connection="synced").create(b"1")
        m.client(connection="lagging").create(b"1", start_revision=1)
        names = ["synced", "lagging", "without a watch"]
        assert list(filter(m.hub.is_catching_up, names)) == ["lagging"]
        m.catch_up()
        assert not m.hub.is_catching_up("lagging")
