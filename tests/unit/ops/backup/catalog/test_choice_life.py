"""Draws the life of a store, and checks after every event what a restore without a flag does."""

import random
import re
import shutil
from collections import Counter
from contextlib import suppress
from itertools import count

import pytest

from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog.choice import highest_revision
from kvorum.ops.backup.catalog.layout import Backup, read_catalog
from kvorum.ops.backup.catalog.lineage import group_lineages, stored_row, witness_of
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.recovery.point_in_time import RestoreTarget, find_backups
from tests.support.seeds import seeds
from tests.unit.ops.backup.catalog.store_life import UNCERTAINTY_MAX, Cluster, StoreWriter

EVENTS_COUNT = 25
ORDINARY = {"write": 5, "cleanup": 3, "once": 4, "full": 3, "outage": 2, "read_error": 1}
ORDINARY |= {"backup_without_quorum": 1.5}
"""What happens to one cluster that never goes back, and how often."""
DISASTERS = {"restore": 1, "recovery": 0.4, "forced_start": 0.3, "empty_start": 0.7}
MISTAKES = {"drill": 0.7, "stray_member": 0.5}

TAKEN, REFUSED = "taken", "refused"
# The cases that no store can show. docs/reference/restores.md names them.
AT_LIVE_ADDRESS = "a drill, or one member alone, was restored at a peer URL of the live cluster"
OVERTAKEN = "a cluster with the same ID has overtaken another, and compacted all evidence"


class Life:
    def __init__(self, directory, seed):
        self.rng = rng = random.Random(seed)
        self.writer = StoreWriter(directory, rng.choice((0, 1, 1, 2)), rng)
        self.weights = ORDINARY | (DISASTERS | MISTAKES | {"advice": 1.5} if seed % 3 else {})
        self.events, self.snapshots, self.names = [], {}, count(1)
        self.cluster, self.earlier_state = Cluster(), Cluster()
        self.chain: Backup | None = None
        """The full backup that the service appends to; None while the service is down."""
        self.captured, self.spooled = 0, []
        self.tips = {}
        """The name of the cluster and the revision that a restore of each lineage gives."""
        self.lost = set()
        """The clusters that came back empty. Only the operator can give up their data."""
        self.impostors, self.is_overtaken = set(), False
        self.may_refuse = False
        self.set_up(self.cluster)
        self.put(rng.choice((0, 5, 80)))
        if rng.random() < 0.3:  # two machines list the empty store at once
            self.writer.unlisted.add(self.back_up().directory)
            self.put(rng.choice((0, 2)))
        rng.choice((self.once, self.full))()
        self.writer.unlisted.clear()

    def step(self):
        (event,) = self.rng.choices(list(self.weights), list(self.weights.values()))
        self.events.append(event)
        self.writer.now_ms += 60_000
        if event == "once" and self.rng.random() < 0.5:
            self.put(3)  # the service stores its last revisions after this backup
            self.once()
            self.put(self.rng.choice((0, 2)), is_captured=False)
            if self.rng.random() < 0.3:
                self.once()
        else:
            getattr(self, event)()
        self.flush()

    # The application.

    def set_up(self, cluster):
        if self.rng.random() < 0.5:
            cluster.put(b"schema", b"the same in every new cluster")

    def put(self, count, cluster=None, *, is_captured=True):
        for _ in range(count):
            key = b"%d" % self.rng.randrange(200)
            (cluster or self.cluster).put(key, self.rng.randbytes(self.rng.choice((8, 200))))
        if is_captured:
            self.capture()

    def write(self):
        self.earlier_state = self.cluster.copy()
        self.cluster.raft_offset += self.rng.choice((0, 0, 5))  # leases
        self.put(self.rng.choice((1, 10, 80)))

    def cleanup(self):
        self.capture()
        self.cluster.delete(list(self.cluster.live())[self.rng.choice((0, 0, 1)) :])
        self.capture()
        self.put(self.rng.choice((0, 2, 10)))
        self.cluster.compact()
        self.cluster.raft_offset += 1

    # The backups.

    def capture(self):
        if self.chain and self.cluster.revision > self.captured:
            self.spooled.append(self.writer.capture(self.cluster, self.captured + 1))
            self.captured = self.cluster.revision

    def flush(self):
        while self.spooled:
            self.writer.append(self.chain, segment := self.spooled.pop(0))
            self.note_stored(self.chain.lineage, self.cluster, segment.last)

    def note_stored(self, lineage, cluster, revision):
        if revision >= self.tips.get(lineage, (0, 0))[1]:
            self.tips[lineage] = cluster.name, revision

    def lineages(self):
        return group_lineages(read_catalog(self.writer.healthy_store).backups)

    def back_up(self, cluster=None, **known):
        cluster = cluster or self.cluster
        others = [one for one in self.lineages() if self.tips[one.id][0] != cluster.name]
        backup = self.writer.back_up(cluster, **known)
        is_new = backup.lineage not in self.tips or self.tips[backup.lineage][0] != cluster.name
        self.is_overtaken |= is_new and any(has_overtaken(cluster, one) for one in others)
        self.snapshots[backup.directory] = cluster.copy()
        self.note_stored(backup.lineage, cluster, backup.revision)
        return backup

    def once(self):
        backup = self.back_up()
        if not self.chain:
            self.writer.prune(backup)

    def full(self, reason=""):
        """Start the service, or let it take its next full backup."""
        self.capture()
        self.flush()
        self.chain = self.back_up(reason=reason, watched=self.chain.lineage if self.chain else "")
        self.captured = self.cluster.revision
        self.writer.prune(self.chain)

    def outage(self):
        self.chain = None

    def backup_without_quorum(self):
        self.back_up(self.rng.choice((self.earlier_state, self.cluster)), without_quorum=True)

    def read_error(self):
        """The store fails for one directory: a backup is stored, and nothing else happens."""
        before = {one.name for one in self.writer.directory.iterdir()}
        self.writer.failing = self.rng.choice(sorted(before)) + self.rng.choice(("", "/manifest"))
        for target in (RestoreTarget(), RestoreTarget(lineage=self.rng.choice([*self.tips]))):
            with pytest.raises(OperationError, match="none is chosen"):
                find_backups(self.writer.store, target)
        with suppress(StoreError):
            self.once()
        self.writer.failing = ""
        assert before < {one.name for one in self.writer.directory.iterdir()}

    # The disasters and the mistakes.

    def replace_cluster(self, cluster, writes_count):
        was_watched, self.chain = self.chain, None
        self.cluster, self.earlier_state = cluster, cluster.copy()
        self.put(writes_count)
        if was_watched:
            self.full("the revision went back")
        else:
            self.once()
        self.may_refuse = True

    def new_cluster(self, state, **changes):
        return state.copy(name=next(self.names), **changes)

    def new_id(self):
        return f"{self.rng.getrandbits(32):x}"

    def restored_copy(self, peer_url):
        backups = read_catalog(self.writer.store).backups
        source = self.rng.choice(backups)
        state = self.snapshots[source.directory]
        cluster_id = state.id if self.rng.random() < 0.1 else self.new_id()
        copy = self.new_cluster(state, id=cluster_id, peer_url=peer_url)
        if self.rng.random() < 0.8:  # otherwise --bump-revision=0
            copy.bump_to(max(self.writer.now_ms, highest_revision(source.lineage, backups) + 1))
        copy.raft_offset = 4 - copy.revision
        return copy

    def restore(self):
        is_moved = self.rng.random() < 0.2
        copy = self.restored_copy(self.new_url() if is_moved else self.cluster.peer_url)
        self.lost.clear()
        self.replace_cluster(copy, self.rng.choice((0, 1)))

    def new_url(self):
        return f"http://{self.new_id()}:2380"

    def recovery(self):
        """`kvorum recover-quorum`."""
        survivor = self.new_cluster(self.earlier_state)
        survivor.bump_to(self.writer.now_ms)
        self.lost.clear()
        self.replace_cluster(survivor, self.rng.choice((0, 5)))

    def forced_start(self):
        """`--force-new-cluster` on a member that was behind."""
        self.lost.clear()
        self.replace_cluster(self.new_cluster(self.earlier_state), self.rng.choice((0, 5)))

    def empty_cluster(self):
        cluster_id = self.rng.choice(("same", self.cluster.id, self.new_id()))
        cluster = self.new_cluster(Cluster(cluster_id), peer_url=self.cluster.peer_url)
        self.set_up(cluster)
        self.put(self.rng.choice((0, 1, 10, 100)), cluster, is_captured=False)
        return cluster

    def empty_start(self):
        self.lost.add(self.cluster.name)
        self.replace_cluster(self.empty_cluster(), 0)

    def stray_member(self):
        self.back_up(self.empty_cluster())
        self.may_refuse = True

    def drill(self):
        is_at_live_address = self.rng.random() < 0.15
        copy = self.restored_copy(self.cluster.peer_url if is_at_live_address else self.new_url())
        self.put(self.rng.choice((1, 5)), copy, is_captured=False)
        self.back_up(copy)
        self.impostors |= {copy.name} if is_at_live_address else set()
        self.may_refuse = True

    def advice(self):
        """The operator keeps the running cluster's lineage, as the warning of a backup says."""
        self.chain, last = None, self.last_stored(self.cluster.name)
        kept = next(one for one in self.lineages() if self.tips[one.id] == last)
        for backup in read_catalog(self.writer.store).backups:
            if backup.lineage != kept.id:
                shutil.rmtree(self.writer.directory / backup.directory)
        self.tips = {kept.id: last}
        self.lost, self.may_refuse = set(), False

    # What docs/reference/restores.md promises.

    def last_stored(self, name):
        return max((tip for tip in self.tips.values() if tip[0] == name), default=None)

    def check(self):
        right = {self.last_stored(name) for name in (self.cluster.name, *self.lost)}
        try:
            _, (chosen, *_) = find_backups(self.writer.store, RestoreTarget())
        except ConfigError as error:
            assert self.may_refuse, self.events
            if right <= {self.tips[name] for name in re.findall(r"--lineage=(\w+)", str(error))}:
                return REFUSED
        else:
            name = self.tips[chosen.lineage][0]
            if right == {(name, chosen.newest)}:
                return TAKEN
            if name in self.impostors:
                return AT_LIVE_ADDRESS
        assert self.is_overtaken, self.events
        return OVERTAKEN


def has_overtaken(cluster, lineage):
    last = lineage.last
    rows = ((stored_row(cluster, row), *witness) for row, witness in lineage.witnesses.items())
    return (
        cluster.id == last.cluster_id
        and cluster.revision >= lineage.newest
        and cluster.raft_offset + UNCERTAINTY_MAX >= last.raft_offset
        and all(row is None or witness_of(row, file) == checksum for row, checksum, file in rows)
    )


@pytest.mark.slow
def test_restore_has_the_last_stored_state_or_lists_it(tmp_path):
    outcomes = Counter()
    for seed in seeds(30):
        (directory := tmp_path / str(seed)).mkdir()
        life = Life(directory, seed)
        for _ in range(EVENTS_COUNT):
            life.step()
            outcomes[outcome := life.check()] += 1
            if outcome == OVERTAKEN:
                break
    assert min(outcomes[TAKEN], outcomes[REFUSED]) > outcomes[OVERTAKEN] + outcomes[AT_LIVE_ADDRESS]
