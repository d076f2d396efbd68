"""The life cycle of a backup store under random actions, against a model of each history.

Whatever the store offers is restored and equals the model at that revision; whatever it does not
offer is refused. While the service runs, no compaction loses a revision. Whatever the operator has
done to a data directory, a backup that exits with 0 has every write that was acknowledged before it
began. The seed fixes the actions, but not their timing.
"""

import itertools
import json
import os
import shutil
import signal
import tempfile
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import pytest

from kvorum.datadir.incremental import LEASE_TTL_S
from kvorum.errors import KvorumError
from kvorum.mvcc.revision import main_of
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.layout import read_catalog
from kvorum.ops.backup.catalog.lineage import group_lineages
from kvorum.ops.backup.catalog.verification import verify_store
from kvorum.ops.backup.stores.store import DirectoryStore
from kvorum.ops.recovery.point_in_time import RestoreTarget
from kvorum.ops.recovery.sources import StoreSource
from kvorum.runtime.clock import unix_ms
from tests.support.backups import backup_service
from tests.support.cluster import start_member
from tests.support.contents import contents_of
from tests.support.ops_cli import DONE, answer_of, kvorum
from tests.support.random_requests import Connection
from tests.support.seeds import SEED, seeds
from tests.support.waiting import wait_until

STEPS = 14
STEADY_S = 120.0
SAMPLES = 6
DEFAULT_TOKEN = "etcd-cluster"
KEYS = [b"key%d" % number for number in range(8)]


def quiet(_):
    pass


@dataclass
class History:
    """One history of one cluster: `states[revision][key]` is value, create, mod, version, lease."""

    cluster_id: str
    member: str
    """Tells apart clusters that run with one ID."""
    begun_ms: int
    states: dict = field(default_factory=lambda: {1: {}})
    ttls: dict = field(default_factory=dict)
    alive: set = field(default_factory=set)
    recorded: set = field(default_factory=set)
    """Leases that are alive, and whose TTL the service has had time to store."""
    compacted: int = 0

    @property
    def revision(self):
        return max(self.states)

    def apply(self, revision, puts=(), deletes=()):
        keys = {key: one for key, one in self.states[self.revision].items() if key not in deletes}
        for put in puts:
            _, created, _, version, _ = keys.get(put["key"], (b"", revision, 0, 0, 0))
            keys[put["key"]] = (put["value"], created, revision, version + 1, put["lease"])
        if keys != self.states[self.revision]:
            assert revision == self.revision + 1
            self.states[revision] = keys


class Site:
    """A cluster of one member, and the model of its present history."""

    def __init__(self, world, *flags, name="m1"):
        self.world, self.random, self.name = world, world.random, name
        self.server = world.stack.enter_context(start_member(world.kind, f"--name={name}", *flags))
        self.begin()

    def begin(self, **inherited):
        self.member = self.world.stack.enter_context(Connection(self.server))
        cluster_id = f"{self.member.call('Status').header.cluster_id:x}"
        begun_ms = inherited.pop("begun_ms", 0)
        self.history = History(cluster_id, self.name, begun_ms, **inherited)
        self.world.histories.append(self.history)

    def put(self):
        history, random = self.history, self.random
        if random.random() < 0.1:
            lease_id, ttl = next(self.world.numbers), random.randrange(3600, 7200)
            self.member.call("LeaseGrant", ID=lease_id, TTL=ttl)
            history.ttls[lease_id] = ttl
            history.alive.add(lease_id)
        lease = random.choice([0, 0, *sorted(history.alive)[-2:]])
        value = b"%d" % next(self.world.numbers)
        return {"key": random.choice(KEYS), "value": value, "lease": lease}

    def write(self):
        history, random = self.history, self.random
        kind = random.choices(("put", "delete", "txn", "revoke"), (5, 3, 3, 1))[0]
        if kind == "revoke" and history.alive:
            lease_id = random.choice(sorted(history.alive))
            history.alive.remove(lease_id)
            history.recorded.discard(lease_id)
            gone = [
                key for key, one in history.states[history.revision].items() if one[4] == lease_id
            ]
            history.apply(self.member.call("LeaseRevoke", ID=lease_id).header.revision, (), gone)
            return
        puts = [] if kind == "delete" else [self.put()]
        others = [key for key in KEYS if not puts or key != puts[0]["key"]]
        deletes = [] if kind == "put" else random.sample(others, random.randint(1, 2))
        operations = [{"request_delete_range": {"key": key}} for key in deletes]
        operations += [{"request_put": put} for put in puts]
        random.shuffle(operations)
        history.apply(self.member.call("Txn", success=operations).header.revision, puts, deletes)

    def burst(self):
        for _ in range(self.random.randint(1, 25)):
            self.write()
            if self.random.random() < 0.15 and self.history.compacted < self.history.revision:
                self.history.compacted = self.history.revision
                self.member.call("Compact", revision=self.history.revision, physical=True)


class World:
    def __init__(self, seed, kind, folder, stack):
        self.random, self.kind, self.folder, self.stack = Random(seed), kind, folder, stack
        self.path = folder / "store"
        self.path.mkdir()
        self.store = DirectoryStore(self.path)
        self.histories, self.numbers = [], itertools.count(1)
        self.site, self.other = Site(self), None
        self.token, self.twins = DEFAULT_TOKEN, {}
        self.is_damaged = False
        self.counts = Counter()
        self._service_stack, self.service = stack.enter_context(ExitStack()), None
        self.start_service()

    def start_service(self):
        flags = [f"--endpoints={self.site.server.target}", "--verify-interval=1s"]
        flags += self.random.choice(([], [], ["--keep=2"], ["--incremental-max-bytes=300"]))
        running = backup_service(str(self.path), *flags, log=self.folder / "service.log")
        self.service = self._service_stack.enter_context(running)

    def history_of(self, backup):
        source = backup.cluster_id, backup.member
        own = [one for one in self.histories if (one.cluster_id, one.member) == source]
        return [one for one in own if one.begun_ms <= backup.time_ms][-1]

    def offered(self):
        """A listing cannot see damage inside a file; a verification can."""
        if not self.is_damaged:
            return read_catalog(self.store)
        with tempfile.TemporaryDirectory(dir=self.folder) as place:
            return verify_store(self.store, Unpacker(), Path(place), quiet).catalog

    def chains(self):
        found = self.offered().backups
        return [one for one in found if one.segments and self.history_of(one) is self.site.history]

    def wait_steady(self):
        """Return when the service stores segments of the present history in an intact chain."""
        history, begun = self.site.history, self.site.history.revision

        def is_steady():
            assert self.service.poll() is None
            if any(one.newest > begun for one in self.chains()):
                return True
            self.site.write()
            return False

        wait_until(is_steady, "the service does not recover", timeout_s=STEADY_S, interval_s=0.3)
        return history.revision

    def wait_lossless(self, first):
        history = self.site.history
        wanted = set(range(first, history.revision + 1))

        def is_offered():
            spans = (range(one.oldest, one.newest + 1) for one in self.chains())
            return wanted.issubset(itertools.chain(*spans))

        wait_until(
            is_offered,
            f"revisions {first} to {history.revision} are not offered",
            timeout_s=STEADY_S / 2,
        )
        self.counts["revisions under compaction"] += len(wanted)
        used = {one[4] for revision in wanted for one in history.states[revision].values()}
        history.recorded |= used & history.alive

    # Actions.

    def traffic(self):
        first = self.wait_steady()
        self.site.burst()
        self.wait_lossless(first)

    def store_outage(self):
        first, away = self.wait_steady(), self.folder / "away"
        self.path.rename(away)
        self.site.burst()
        away.rename(self.path)
        self.wait_lossless(first)

    def kill_service(self):
        self.site.burst()
        self._service_stack.close()
        if self.random.random() < 0.5:
            self.site.burst()
        self.start_service()

    @contextmanager
    def paused(self):
        self.service.send_signal(signal.SIGSTOP)
        # The signal is asynchronous: until every thread has stopped, one may still rename a file.
        os.waitid(os.P_PID, self.service.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        try:
            yield
        finally:
            self.service.send_signal(signal.SIGCONT)

    def restart_member(self):
        with self.paused():
            self.site.server.kill9()
            self.site.server.restart()
            self.site.member = self.stack.enter_context(Connection(self.site.server))
            self.site.burst()

    def wipe_member(self):
        self.replace_history(lambda: {})

    def restore_cluster(self):
        self.wait_steady()
        self.replace_history(self.restore_directory)

    def move_directory(self):
        self.replace_history(lambda: {}, while_running=self.move_away)

    def delete_directory(self):
        self.replace_history(lambda: {}, while_running=self.delete)

    def replace_directory(self):
        self.wait_steady()
        remove = self.random.choice((self.move_away, self.delete))
        self.replace_history(self.restore_directory, while_running=remove)

    def move_away(self, path):
        return path.rename(path.with_name(f"moved{next(self.numbers)}"))

    def delete(self, path):
        # In one step, and whatever the member creates there meanwhile.
        shutil.rmtree(self.move_away(path), ignore_errors=True)

    def restore_directory(self):
        """Restore into the member's path, and return what the new history inherits."""
        backup = self.random.choice(self.chains() or [None])
        if backup is None:
            return {}
        old, server = self.site.history, self.site.server
        revision = self.random.randint(backup.revision, backup.newest)
        self.token = self.random.choice((DEFAULT_TOKEN, f"restored{next(self.numbers)}"))
        answer_of(
            "restore", f"--store={self.path}", f"--backup={backup.directory}",
            f"--to-revision={revision}", f"--data-dir={server.data_dir}", "--name=m1",
            f"--initial-cluster=m1={server.peer_url}", f"--initial-cluster-token={self.token}",
            f"--initial-advertise-peer-urls={server.peer_url}", "--bump-revision=0",
            *([f"--for-stock={self.kind[5:]}"] if self.kind != "kvorum" else []),
        )  # fmt: skip
        states = {number: old.states[number] for number in range(1, revision + 1)}
        # Leases whose TTL was not recorded would expire under the test.
        alive = {one[4] for one in states[revision].values()} - {0}
        return {"states": states, "ttls": old.ttls, "alive": alive, "compacted": revision}

    def replace_history(self, make_directory, while_running=None):
        """The service is paused, so that the new history may pass the old revision unseen.

        `while_running` removes the directory before the member is stopped, and a backup follows.
        """
        site, reached = self.site, self.site.history.revision
        with self.paused():
            self.token = DEFAULT_TOKEN
            if while_running:
                site.burst()
                while_running(site.server.data_dir)
                inherited = make_directory()
                self.back_up(site, may_fail=True)
                if site.server.returncode is None:
                    site.server.kill9()
            else:
                site.server.kill9()
                shutil.rmtree(site.server.data_dir)
                inherited = make_directory()
            begun_ms = unix_ms()
            site.server.restart()
            site.begin(begun_ms=begun_ms, **inherited)
            history = site.history
            for lease_id in sorted(history.alive):
                keys = history.states[history.revision]
                gone = [key for key, one in keys.items() if one[4] == lease_id]
                history.apply(
                    site.member.call("LeaseRevoke", ID=lease_id).header.revision, (), gone
                )
            history.alive.clear()
            while history.revision <= reached and self.random.random() < 0.99:
                site.write()

    def back_up_once(self):
        if self.random.random() < 0.5:
            site = self.other = self.other or Site(self, "--initial-cluster-token=other")
            site.burst()
        else:
            site = self.site
        before = group_lineages(read_catalog(self.store).backups)
        self._service_stack.close()  # else its lock forbids retention
        self.back_up(site, "--keep=1", may_fail=self.is_damaged)
        after = {one.id: one for one in group_lineages(read_catalog(self.store).backups)}
        for lineage in before:
            assert after[lineage.id].newest >= lineage.newest, "retention removed too much"
        self.start_service()

    def back_up_twin(self):
        """A second cluster with the same ID writes to the store, and the first one goes on."""
        self.wait_steady()
        if self.token not in self.twins:
            url = self.site.server.peer_url
            flags = f"--initial-cluster=twin={url}", f"--initial-advertise-peer-urls={url}"
            token = f"--initial-cluster-token={self.token}"
            self.twins[self.token] = Site(self, *flags, token, name="twin")
        twin = self.twins[self.token]
        assert twin.history.cluster_id == self.site.history.cluster_id
        twin.burst()
        self.back_up(twin)
        self.wait_steady()
        with self.paused(), tempfile.TemporaryDirectory(dir=self.folder) as place:
            try:
                source = StoreSource(self.store, RestoreTarget(), Unpacker(), quiet)
                source.snapshot(Path(place))
            except KvorumError as error:
                assert self.is_damaged or "; pass --" in str(error)  # noqa: PT017
            else:
                is_live = self.history_of(source.backup) is self.site.history
                assert is_live, "it takes the other cluster"

    def damage_file(self):
        self.wait_steady()
        with self.paused():
            files = [one for one in self.path.glob("*/*") if one.suffix != ".part"]
            file, self.is_damaged = self.random.choice(sorted(files)), True
            content = file.read_bytes()
            middle = len(content) // 2
            match self.random.randrange(3):
                case 0:
                    file.unlink()
                case 1:
                    file.write_bytes(content[:middle])
                case _:
                    file.write_bytes(content[:middle] + b"\xff\x00" + content[middle + 2 :])
        self._service_stack.close()
        self.start_service()

    # The invariants.

    def back_up(self, site, *flags, may_fail=False):
        where = f"--store={self.path}", f"--endpoints={site.server.target}"
        done = kvorum("backup", "--once", "--output=json", *where, *flags)
        assert "Traceback" not in done.stderr
        assert done.returncode == DONE or may_fail, done.stderr
        if done.returncode == DONE:
            history, name = site.history, json.loads(done.stdout)["name"]
            keys = self.restored(RestoreTarget(backup=name, revision=history.revision))
            assert keys == history.states[history.revision]
        self.counts[f"backups with exit code {done.returncode}"] += 1

    def restored(self, goal):
        with tempfile.TemporaryDirectory(dir=self.folder) as place:
            snapshot = StoreSource(self.store, goal, Unpacker(), quiet).snapshot(Path(place))
            reached, keys, ttls = contents_of(snapshot.path)
        revision, backups = snapshot.baseline.revision, read_catalog(self.store).backups
        (backup,) = (one for one in backups if one.directory == snapshot.origin)
        history = self.history_of(backup)
        assert reached == revision == (goal.revision or revision)
        assert keys == history.states[revision], (backup.directory, revision)
        for lease_id in {one[4] for one in keys.values()} - {0}:
            allowed = {
                history.ttls[lease_id],
                *([] if lease_id in history.recorded else [LEASE_TTL_S]),
            }
            assert ttls.get(lease_id) in allowed, (backup.directory, revision, lease_id)
        self.counts["restores"] += 1
        return keys

    def has_been_overtaken(self, lineage):
        """Return whether another history has joined, as it may if it has compacted all evidence."""
        joins = [
            (earlier, later)
            for earlier, later in itertools.pairwise(
                sorted(lineage.backups, key=lambda one: one.time_ms)
            )
            if self.history_of(earlier) is not self.history_of(later)
        ]
        for earlier, later in joins:
            rows = {bytes.fromhex(row) for row in earlier.witnesses}
            assert all(main_of(row) <= later.compact_revision for row in rows), (
                "a lineage has two histories"
            )
        return bool(joins)

    def check(self):
        with self.paused():
            catalog = self.offered()
            for lineage in group_lineages(catalog.backups):
                offered = [at for first, last in lineage.ranges for at in range(first, last + 1)]
                history = self.history_of(lineage.last)
                if self.has_been_overtaken(lineage):
                    continue
                for revision in {offered[0], offered[-1], *self.random.choices(offered, k=SAMPLES)}:
                    keys = self.restored(RestoreTarget(revision=revision, lineage=lineage.id))
                    assert keys == history.states[revision], "a lineage has two histories"
                for first, last in [*lineage.gaps, (lineage.newest_known + 1,) * 2]:
                    goal = RestoreTarget(
                        revision=self.random.randint(first, last), lineage=lineage.id
                    )
                    with pytest.raises(KvorumError):
                        self.restored(goal)
                    self.counts["refusals"] += 1
            for backup in catalog.backups[-2:]:
                for revision, time_ms in (
                    (backup.revision, backup.time_ms),
                    (backup.newest, backup.newest_ms),
                ):
                    keys = self.restored(RestoreTarget(time_ms=time_ms, backup=backup.directory))
                    assert keys == self.history_of(backup).states[revision]
            with suppress(KvorumError):
                self.restored(RestoreTarget())


MISTAKES = (
    World.back_up_twin,
    World.replace_directory,
    World.move_directory,
    World.delete_directory,
    World.wipe_member,
)
ACTIONS = {
    World.traffic: 4,
    World.store_outage: 2,
    World.kill_service: 2,
    World.restart_member: 1,
    World.restore_cluster: 2,
    World.back_up_once: 2,
    World.damage_file: 1,
    **dict.fromkeys(MISTAKES, 1),
}


def run(seed, kind, folder, actions=()):
    with ExitStack() as stack:
        world = World(seed, kind, folder, stack)
        try:
            drawn = world.random.choices(list(ACTIONS), list(ACTIONS.values()), k=STEPS)
            for action in actions or drawn:
                print(action.__name__, end=" ", flush=True)
                action(world)
                world.check()
            world.traffic()
        except BaseException:
            print((folder / "service.log").read_text()[-4000:])
            raise
        assert "Traceback" not in (folder / "service.log").read_text()
        print(dict(world.counts))
        assert world.counts["restores"] > STEPS


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["stock3.5", "stock3.6", "kvorum"])
def test_every_restore_equals_the_model_or_fails(kind, tmp_path):
    for seed in seeds(1):
        (folder := tmp_path / str(seed)).mkdir()
        run(f"{kind}/{seed}", kind, folder)
        shutil.rmtree(folder)


@pytest.mark.extended
def test_backups_equal_the_model_after_each_mistake_of_an_operator(tmp_path):
    run(SEED, "kvorum", tmp_path, MISTAKES)
