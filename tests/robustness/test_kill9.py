"""`kill -9` at any instant of snapshots, compactions and lease expiry, which all happen at once.

KVORUM_KILL_ROUNDS sets the number of rounds (default 6; the full test is 50). In every third round
the member is also killed while it starts.

While it runs, each round puts (some keys bound to short leases), deletes, and compacts what is
old; `--snapshot-count=20` has the member write a raft snapshot every few milliseconds. After each
kill:

- the database is intact, and the member starts;
- every acknowledged change is there, but what an expired lease took with it;
- revisions do not go back, and neither does the compaction;
- HashKV of a revision that is readable before and after the kill is the same.
"""

import contextlib
import os
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import grpc
import pytest

from kvorum.proto import rpc_pb2 as rpc
from kvorum.storage.bbolt import BoltFile
from tests.support.calls import DEADLINE_S, Calls, status_of
from tests.support.servers import Server, start_server, under_test_is_stock
from tests.support.waiting import wait_until

ROUNDS = int(os.environ.get("KVORUM_KILL_ROUNDS", "6"))
START_S = (0.0, 0.2)
ROUND_S = (0.0, 0.6)
FLAGS = (
    "--snapshot-count=20",
    "--max-snapshots=2",
    "--heartbeat-interval=20",  # short elections allow short leases, and let them run out soon
    "--election-timeout=200",
    "--backend-batch-interval=10ms",
)
WRITERS = 4
KEYS = 30
LEASE_TTL_S = 1
COMPACT_BEHIND = 60
OUT_OF_RANGE = 11
STEPS_MIN = 50

Work = Callable[[str, threading.Event], None]


@dataclass(slots=True)
class Writer:
    """Owns some keys, so it knows what each must be; one call is under way at a time."""

    number: int
    known: dict[bytes, tuple[bytes, int] | None] = field(default_factory=dict)
    """Acknowledged last: value and revision; None: deleted."""
    doubtful: tuple[bytes, bytes | None] | None = None
    """The call that the kill interrupted: key, and value (None: a delete)."""
    leased: set[bytes] = field(default_factory=set)
    put_revisions: list[int] = field(default_factory=list)
    count: int = 0
    revision_max: int = 0
    compacted: int = 0

    def run(self, target: str, stop: threading.Event) -> None:
        with Calls(target) as calls:
            lease = 0
            while not stop.is_set():
                try:
                    if not lease or self.count % 20 == 0:
                        lease = self.grant(calls)
                    self.step(calls, lease)
                except grpc.RpcError as error:
                    if status_of(error)[1] == "etcdserver: requested lease not found":
                        self.doubtful = None  # refused: nothing was changed
                        lease = 0
                        continue
                    return  # the kill

    def grant(self, calls: Calls) -> int:
        request = rpc.LeaseGrantRequest(TTL=LEASE_TTL_S)
        return int(calls.grant_call(request, timeout=DEADLINE_S).ID)

    def step(self, calls: Calls, lease: int) -> None:
        self.count += 1
        kind = self.count % 7
        if kind == 3:
            key = self.key(random.randrange(KEYS))
            self.doubtful = (key, None)
            request = rpc.DeleteRangeRequest(key=key)
            response = calls.delete_call(request, timeout=DEADLINE_S)
            self.known[key] = None
        elif kind == 5:
            key, value = b"leased/%d/%d" % (self.number, self.count), b"%d" % self.count
            response = calls.put(key, value, lease=lease)
            self.leased.add(key)
        else:
            key, value = self.key(random.randrange(KEYS)), b"%d" % self.count
            self.doubtful = (key, value)
            response = calls.put(key, value)
            self.known[key] = (value, response.header.revision)
            self.put_revisions.append(response.header.revision)
        self.doubtful = None
        self.revision_max = max(self.revision_max, response.header.revision)
        if self.number == 0 and self.count % 15 == 0:
            self.compact(calls)

    def compact(self, calls: Calls) -> None:
        revision = self.revision_max - COMPACT_BEHIND
        if revision > self.compacted:
            calls.compact(revision)
            self.compacted = revision

    def key(self, number: int) -> bytes:
        return b"key/%d/%d" % (self.number, number)

    def check(self, found: dict[bytes, tuple[bytes, int]]) -> None:
        """What is there is what was acknowledged; the interrupted call may have happened."""
        assert self.put_revisions == sorted(self.put_revisions), "revisions went back"
        doubtful, self.doubtful = self.doubtful, None
        if doubtful is not None:
            key, value = doubtful
            there = found.get(key)
            if (None if there is None else there[0]) == value:
                self.known[key] = there
        for key, expected in self.known.items():
            assert found.get(key) == expected, (key, expected, found.get(key))


class Hasher:
    """Asks for HashKV at random revisions, and notes the answers."""

    def __init__(self) -> None:
        self.hashes: dict[int, tuple[int, int]] = {}
        """By revision: hash, and the compaction it was made after, which is hashed too."""

    def hash(self, calls: Calls, revision: int) -> tuple[int, int] | None:
        """None: it has been compacted."""
        try:
            response = calls.hash_kv_call(rpc.HashKVRequest(revision=revision), timeout=DEADLINE_S)
        except grpc.RpcError as error:
            if status_of(error)[0] == OUT_OF_RANGE:
                return None
            raise
        return int(response.hash), int(response.compact_revision)

    def run(self, target: str, stop: threading.Event) -> None:
        with Calls(target) as calls:
            while not stop.is_set():
                try:
                    newest = calls.revision()
                    revision = random.randint(max(1, newest - COMPACT_BEHIND), newest)
                    answer = self.hash(calls, revision)
                except grpc.RpcError:
                    return  # the kill
                if answer is not None:
                    self.hashes[revision] = answer

    def check(self, calls: Calls) -> int:
        """Compare with the member as it is now; how many revisions could be compared."""
        compared = 0
        for revision, (before, compacted) in self.hashes.items():
            answer = self.hash(calls, revision)
            if answer is not None and answer[1] == compacted:
                assert answer[0] == before, f"HashKV of revision {revision} has changed"
                compared += 1
        self.hashes.clear()
        return compared


def defragment(target: str, stop: threading.Event) -> None:
    with Calls(target) as calls, contextlib.suppress(grpc.RpcError):
        call = calls.channel.unary_unary("/etcdserverpb.Maintenance/Defragment")
        while not stop.is_set():
            call(b"")


def kill_under_load(server: Server, writers: list[Writer], others: list[Work]) -> None:
    stop = threading.Event()
    goal = sum(writer.count for writer in writers) + STEPS_MIN
    works = [*(writer.run for writer in writers), *others]
    with ThreadPoolExecutor(len(works)) as pool:
        running = [pool.submit(work, server.target, stop) for work in works]
        try:
            wait_until(lambda: sum(writer.count for writer in writers) >= goal)
            time.sleep(random.uniform(*ROUND_S))  # the kill is to come at any instant
        finally:
            server.kill9()
            stop.set()
    for future in running:
        future.result()


def start_again(server: Server, *, kill_while_starting: bool) -> None:
    folder = server.data_dir / "member" / "snap"
    if not under_test_is_stock():
        with BoltFile.open(folder / "db") as file:
            assert file.check() == []
    if kill_while_starting:
        server.start()
        time.sleep(random.uniform(*START_S))
        server.kill9()
    server.restart()
    assert not list(folder.glob("db.tmp*"))


def everything(calls: Calls) -> dict[bytes, tuple[bytes, int]]:
    response = calls.get(b"\0", b"\0")
    return {kv.key: (kv.value, kv.mod_revision) for kv in response.kvs}


def check_compaction(calls: Calls, compacted: int) -> None:
    """A compaction that was acknowledged is not taken back."""
    if compacted > 1:
        with pytest.raises(grpc.RpcError) as caught:
            calls.get(b"a", revision=compacted - 1)
        assert status_of(caught.value)[0] == OUT_OF_RANGE


def wait_leases_gone(calls: Calls) -> None:
    """Every lease runs out, whatever kills it has lived through, and takes its keys with it."""
    wait_until(lambda: not calls.get(b"leased/", b"leased0", count_only=True).count)


@pytest.mark.parametrize("defragments", [False, True], ids=["plain", "during defrag"])
def test_kill_9_keeps_acknowledged_writes(defragments: bool) -> None:
    writers = [Writer(number) for number in range(WRITERS)]
    hasher = Hasher()
    others = [hasher.run, defragment] if defragments else [hasher.run]
    rounds = compared = 0
    awaits_copy = defragments
    with start_server(extra_flags=FLAGS) as server:
        # It may take more rounds until a kill has met each of these.
        while rounds < ROUNDS or awaits_copy or not compared or not writers[0].compacted:
            kill_under_load(server, writers, others)
            if any(server.data_dir.glob("member/snap/db.tmp*")):
                awaits_copy = False
            start_again(server, kill_while_starting=rounds % 3 == 2)
            with Calls(server.target) as calls:
                found = everything(calls)
                assert calls.revision() >= max(writer.revision_max for writer in writers)
                for writer in writers:
                    writer.check(found)
                leased = {key for key in found if key.startswith(b"leased/")}
                assert leased <= attempted(writers)
                check_compaction(calls, writers[0].compacted)
                compared += hasher.check(calls)
            rounds += 1
        with Calls(server.target) as calls:
            wait_leases_gone(calls)
            for writer in writers:
                writer.check(everything(calls))
        assert list((server.data_dir / "member" / "snap").glob("*.snap")), "no snapshot was made"
    assert any(writer.leased for writer in writers)
    revisions = [revision for writer in writers for revision in writer.put_revisions]
    assert len(set(revisions)) == len(revisions), "one revision was given to two puts"


def attempted(writers: list[Writer]) -> set[bytes]:
    return {
        b"leased/%d/%d" % (writer.number, count)
        for writer in writers
        for count in range(writer.count + 1)
    }
