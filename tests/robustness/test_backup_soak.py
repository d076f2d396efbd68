"""A backup service under steady load, while everything around it fails by chance.

KVORUM_BACKUP_MINUTES says for how long, KVORUM_TEST_SEED repeats a choice (not the timing).

In the end the cluster is restored as it was at 20 moments, each with exactly the keys that a watch
has told of.
"""

import contextlib
import os
import random
import signal
import subprocess
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import grpc
import pyrage
import pytest

from kvorum.proto.kv_pb2 import Event
from kvorum.runtime.clock import unix_ms
from tests.robustness import unwell_s3
from tests.support.backups import (
    DEADLINE_S,
    Keys,
    ObjectStore,
    backup_service,
    keys_in,
    object_store,
)
from tests.support.calls import Calls
from tests.support.clients import Watching, put_for_sure
from tests.support.cluster import Cluster, start_cluster
from tests.support.ops_cli import answer_of, kvorum
from tests.support.packages import needs
from tests.support.robustness.steady import SteadyLoad
from tests.support.runbook.backup_status import iso_ms, page
from tests.support.seeds import SEED
from tests.support.servers import free_port
from tests.support.waiting import wait_until

MINUTES = float(os.environ.get("KVORUM_BACKUP_MINUTES", "3"))
PUTS_PER_S = 500
MOMENTS = 20
COMPACT_AGE_S = 90.0
"""What is older is compacted. Kubernetes leaves it for 5 minutes."""
COVERED_S = 300.0
"""After a failure has passed, everything is stored by then, also on a busy machine."""
SEEN_LATE_S_MAX = COVERED_S + 30
"""What changed while the service was dead has no times."""

KINDS = [("kvorum",), ("kvorum",) * 3, ("kvorum3.5", "stock3.5", "kvorum3.5")]


@dataclass(slots=True)
class World:
    """The service, and everything that it needs."""

    folder: Path
    cluster: Cluster
    s3: ObjectStore
    flags: list[str]
    rng: random.Random
    status_url: str
    service: subprocess.Popen[bytes] | None = None
    _running: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)

    @property
    def log(self) -> Path:
        return self.folder / "service.log"

    def start_service(self) -> None:
        self.service = self._running.enter_context(
            backup_service(self.s3.url, *self.flags, log=self.log, env=self.s3.env)
        )

    def stop_service(self, how: signal.Signals) -> int:
        assert self.service is not None
        self.service.send_signal(how)
        code = self.service.wait(DEADLINE_S)
        self._running.close()
        return code

    def be(self, mood: str) -> None:
        """Have the store be unwell for a while."""
        file = self.folder / "mood"
        file.write_text(mood)
        time.sleep(self.rng.uniform(1, 10))
        file.unlink()

    def wait_covered(self) -> None:
        """Return when the service says that everything until now is stored."""
        with Calls(self.cluster.targets[0]) as calls:
            newest = put_for_sure(calls, b"seen", b"")
        wait_until(
            lambda: int(str(page(f"{self.status_url}/").get("covered_revision", 0))) >= newest,
            f"revision {newest} is stored; {self.log.read_text()[-3000:]}",
            timeout_s=COVERED_S,
        )


def kill_service(world: World) -> None:
    world.stop_service(signal.SIGKILL)
    world.start_service()


def end_service(world: World) -> None:
    assert world.stop_service(signal.SIGTERM) == 0, world.log.read_text()[-3000:]
    world.start_service()


def restart_a_member(world: World) -> None:
    index = world.rng.randrange(len(world.cluster.members))
    world.cluster.kill(index)
    world.cluster.restart(index)


def busy_store(world: World) -> None:
    world.be("busy")


def full_store(world: World) -> None:
    world.be("full")


def strict_store(world: World) -> None:
    world.be("strict")


def cut_store(world: World) -> None:
    world.be(unwell_s3.CUT)


def hanging_store(world: World) -> None:
    world.s3.process.send_signal(signal.SIGSTOP)
    time.sleep(world.rng.uniform(1, 10))
    world.s3.process.send_signal(signal.SIGCONT)


FAULTS: list[Callable[[World], None]] = [
    kill_service,
    kill_service,
    end_service,
    restart_a_member,
    busy_store,
    full_store,
    strict_store,
    cut_store,
    hanging_store,
]


def compact(world: World, load: SteadyLoad, watch: Watching) -> None:
    """Remove what is older than COMPACT_AGE_S, as Kubernetes does."""
    before_ms = unix_ms() - int(1000 * COMPACT_AGE_S)
    old = [one.revision for one in load.acknowledged[-100_000:] if one.ended_ms < before_ms]
    if old:
        with contextlib.suppress(grpc.RpcError), Calls(world.cluster.targets[-1]) as calls:
            calls.compact(min(max(old), watch.revision))


def states_of(watch: Watching, revisions: list[int]) -> Iterator[tuple[int, Keys]]:
    """The keys at each of some ascending revisions."""
    keys: Keys = {}
    events = iter(watch.seen)
    event = next(events, None)
    for revision in revisions:
        while event is not None and event[0] <= revision:
            if event[1] == Event.PUT:
                keys[event[2]] = event[3]
            else:
                keys.pop(event[2], None)
            event = next(events, None)
        yield revision, dict(keys)


def check_moments(
    world: World, load: SteadyLoad, watch: Watching, begun_ms: int, restore: list[str]
) -> None:
    """Half of the moments are revisions, half are times behind the first full backup."""
    ended_ms = load.acknowledged[-1].ended_ms
    found: dict[int, Path] = {}
    late_ms = []
    puts = sorted(load.acknowledged)
    for number in range(MOMENTS):
        snapshot = world.folder / f"{number}.db"
        if number % 2:
            moment_ms = world.rng.randrange(begun_ms, ended_ms)
            told = restored(world, snapshot, covered_time(world, moment_ms, restore), *restore)
            revision = told["revision"]
            newest = puts[bisect_right(puts, revision, key=lambda one: one.revision) - 1]
            assert newest.begun_ms <= moment_ms, "a change that came later was restored"
            late_ms.append(moment_ms - newest.ended_ms)
        else:
            revision = world.rng.randrange(2, watch.revision + 1)
            told = restored(world, snapshot, f"--to-revision={revision}", *restore)
            assert told["revision"] == revision
        found[revision] = snapshot
    for revision, keys in states_of(watch, sorted(found)):
        assert keys_in(found[revision]) == keys, f"other keys at revision {revision}"
    print(f"{MOMENTS} moments restored; before the times: {sorted(late_ms)} ms")
    assert max(late_ms) <= 1000 * SEEN_LATE_S_MAX


def covered_time(world: World, moment_ms: int, flags: list[str]) -> str:
    """The flag for a moment or, if the service was dead then, for the nearest earlier one."""
    wanted = f"--to-time={iso_ms(moment_ms)}"
    words = ["restore", wanted, *flags, f"--save-snapshot={world.folder / 'none'}", "--dry-run"]
    done = kvorum(*words, f"--work-dir={world.folder}", env=world.s3.env)
    return wanted if done.returncode == 0 else done.stderr.split("Nearest: ")[1].split()[0]


def restored(world: World, snapshot: Path, *flags: str) -> dict[str, int]:
    flags = (*flags, f"--save-snapshot={snapshot}", f"--work-dir={world.folder}")
    answer: dict[str, int] = answer_of("restore", *flags, env=world.s3.env)
    return answer


@pytest.mark.soak
@needs("moto", "s3fs")
def test_backup_restores_every_revision_under_random_faults(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    kinds = rng.choice(KINDS)
    port, second, key = free_port(), tmp_path / "second", tmp_path / "key.txt"
    second.mkdir()
    identity = pyrage.x25519.Identity.generate()
    key.write_text(str(identity))
    encrypted, doubled = rng.random() < 0.5, rng.random() < 0.5
    print(f"seed {SEED}: {'+'.join(kinds)}, {encrypted=}, {doubled=}")
    mood = {unwell_s3.MOOD_VARIABLE: str(tmp_path / "mood")}
    with (
        object_store(tmp_path / "s3.log", "tests.robustness.unwell_s3", mood) as s3,
        start_cluster(kinds) as cluster,
        Watching(cluster.targets[0]) as watch,
        contextlib.ExitStack() as stack,
    ):
        status_url = f"http://127.0.0.1:{port}"
        flags = [
            f"--endpoints={','.join(cluster.endpoints)}",
            f"--listen-status-url={status_url}",
            "--incremental-interval=2s",
            "--schedule=*/2 * * * *",
            "--verify-interval=20s",
            *([f"--age-recipient={identity.to_public()}"] if encrypted else []),
            *([f"--secondary-store={second}"] if doubled else []),
        ]
        world = World(tmp_path, cluster, s3, flags, rng, status_url)
        world.start_service()
        stack.callback(lambda: world.stop_service(signal.SIGKILL))
        with SteadyLoad(cluster.targets, PUTS_PER_S) as load:
            begun_ms = disturb(world, load, watch)
        assert world.stop_service(signal.SIGTERM) == 0, world.log.read_text()[-3000:]
        world.start_service()  # for the callback
        watch.wait_revision(load.acknowledged[-1].revision)
        assert not watch.problems
        assert not watch.compact_revision
        told = {(revision, name, value) for revision, _, name, value in watch.seen}
        assert all((one.revision, one.key, one.value) in told for one in load.acknowledged)
        restore = [f"--age-identity={key}"] if encrypted else []
        stores = [s3.url, *([str(second)] if doubled else [])]
        check_moments(world, load, watch, begun_ms, [*restore, f"--store={rng.choice(stores)}"])


def disturb(world: World, load: SteadyLoad, watch: Watching) -> int:
    """Let one thing after the other fail; when the first full backup was there, in ms."""
    begun_s = time.monotonic()
    world.wait_covered()
    covered_ms = unix_ms()
    print(f"begun: {time.monotonic() - begun_s:.1f} s until all is stored")
    while time.monotonic() < begun_s + 60 * MINUTES:
        fault = world.rng.choice(FAULTS)
        fault(world)
        passed_s = time.monotonic()
        world.wait_covered()
        compact(world, load, watch)
        now = datetime.now(UTC)
        rate = len(load.acknowledged) / (time.monotonic() - begun_s)
        print(
            f"{now:%H:%M:%S} {fault.__name__}: all stored {time.monotonic() - passed_s:.1f} s"
            f" later; {rate:.0f} puts/s, {load.failed} failed",
            flush=True,
        )
    return covered_ms
