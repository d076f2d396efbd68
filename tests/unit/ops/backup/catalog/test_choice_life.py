"""Draws the life of a store, and checks after every event what a restore without a flag does."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass

import pytest

from kvorum.ops.backup.catalog.choice import REPLACED, choose_lineage
from kvorum.ops.backup.catalog.layout import Backup, read_catalog
from kvorum.ops.backup.catalog.lineage import group_lineages
from tests.seeds import seeds
from tests.unit.ops.backup.catalog.store_life import UNCERTAINTY_MAX, Cluster, StoreWriter

EVENTS_COUNT = 25
ORDINARY = {"write": 5, "cleanup": 3, "once": 4, "full": 3, "outage": 2, "stale_member": 1}
"""What happens to one cluster that never goes back, and how often."""
DISASTERS = {"restore": 1, "recovery": 0.3, "drill": 0.7, "empty_start": 1}


@dataclass
class Stored:
    """The last state of a cluster that reached the store."""

    cluster_id: str
    revision: int
    raft_offset: int
    lineages: set[str]

    def is_overtaken_by(self, backup):
        """Return whether another cluster may pass for this one, as docs/backups.md admits."""
        return (
            backup.cluster_id == self.cluster_id
            and backup.revision >= self.revision
            and backup.raft_offset_max >= self.raft_offset - UNCERTAINTY_MAX
        )


class Life:
    def __init__(self, directory, seed):
        self.rng = rng = random.Random(seed)
        self.writer = StoreWriter(directory, rng.choice((0, 1, 1, 2)), rng)
        self.weights = ORDINARY | (DISASTERS if seed % 3 else {})
        self.events, self.states = [], {}
        self.cluster, self.earlier_state = Cluster(), Cluster()
        self.chain: Backup | None = None
        """The full backup that the service appends to; None while the service is down."""
        self.captured, self.spooled = 0, []
        self.seen, self.drills, self.first_offset = set(), [], 0
        self.true: Stored | None = None
        self.lost: Stored | None = None
        """What the cluster had stored before it came back empty."""
        self.has_gone_back = self.is_drill_last = self.is_proven_successor = False
        self.is_cloned = False
        self.set_up()
        self.put(rng.choice((0, 5, 80)))
        rng.choice((self.once, self.full))()

    def step(self):
        (event,) = self.rng.choices(list(self.weights), list(self.weights.values()))
        self.events.append(event)
        self.writer.now_ms += 60_000
        self.has_gone_back |= event in DISASTERS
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

    def set_up(self):
        if self.rng.random() < 0.5:
            self.cluster.put(b"schema", b"the same in every new cluster")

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
            self.note_stored(self.chain.lineage, segment.last)

    def note_stored(self, lineage, revision):
        if self.true is None or revision > self.true.revision:
            self.true = Stored(self.cluster.id, revision, self.first_offset, set())
        if revision == self.true.revision:
            self.true.lineages.add(lineage)
        self.is_drill_last = False

    def back_up(self, **known):
        backup = self.writer.back_up(self.cluster, **known)
        self.states[backup.directory] = self.cluster.copy()
        if backup.lineage not in self.seen:
            self.first_offset = self.cluster.raft_offset
        if self.true is None and self.lost and self.lost.is_overtaken_by(backup):
            self.lost = None
        if backup.lineage not in self.seen and any(d.is_overtaken_by(backup) for d in self.drills):
            self.lost = None
        self.seen.add(backup.lineage)
        self.note_stored(backup.lineage, backup.revision)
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

    def stale_member(self):
        self.writer.back_up(
            self.rng.choice((self.earlier_state, self.cluster)), without_quorum=True
        )

    # The disasters.

    def replace_cluster(self, cluster, writes_count):
        was_watched, self.chain = self.chain, None
        self.cluster, self.earlier_state, self.true = cluster, cluster.copy(), None
        self.put(writes_count)
        if was_watched:
            self.full("the revision went back")
        else:
            self.once()

    def restored_copy(self):
        backups = read_catalog(self.writer.store).backups
        state = self.rng.choice(
            [self.states[b.directory] for b in backups if b.directory in self.states]
        )
        copy = state.copy(id=self.rng.choice((self.cluster.id, f"{self.rng.getrandbits(32):x}")))
        if self.rng.random() < 0.3:  # --bump-revision and --mark-compacted
            copy.revision += 1000
            copy.compact()
        copy.raft_offset = 4 - copy.revision
        return copy

    def restore(self):
        copy, self.lost = self.restored_copy(), None
        # A few revisions do not tell a restore from a bootstrap.
        self.is_proven_successor = bool(copy.live()) and copy.revision > 20
        self.replace_cluster(copy, self.rng.choice((0, 1)))
        self.is_proven_successor &= len(copy.live()) > 2

    def recovery(self):
        self.lost, self.is_proven_successor = None, False
        self.replace_cluster(self.earlier_state, self.rng.choice((0, 5)))

    def drill(self):
        copy = self.restored_copy()
        self.put(self.rng.choice((1, 5)), copy, is_captured=False)
        backup = self.writer.back_up(copy)
        self.is_cloned |= backup.lineage in self.true.lineages
        self.drills.append(Stored(copy.id, copy.revision, copy.raft_offset, {backup.lineage}))
        if self.lost and self.lost.is_overtaken_by(backup):
            self.lost = None
        self.is_drill_last, self.is_proven_successor = True, False

    def empty_start(self):
        self.lost, self.is_proven_successor = self.true, False
        cluster = self.cluster = Cluster(self.rng.choice(("same", self.cluster.id)))
        self.set_up()
        self.replace_cluster(cluster, self.rng.choice((0, 1, 10)))

    # What docs/backups.md promises.

    def check(self):
        if self.is_cloned:
            return "a copy with the same ID has written to the original's lineage"
        backups = read_catalog(self.writer.store).backups
        choice = choose_lineage(backups)
        if choice.refusal:
            assert self.has_gone_back
            assert not (self.is_proven_successor and choice.refusal == REPLACED)
            for stored in filter(None, (self.true, self.lost)):
                assert stored.lineages & {one.id for one in choice.options}
            return choice.refusal
        if self.is_drill_last:
            return "a live cluster that stores nothing looks stopped"
        assert choice.lineage.id in self.true.lineages or self.has_state(choice.lineage)
        if self.lost:
            old = [one for one in group_lineages(backups) if one.id in self.lost.lineages]
            assert 2 * choice.lineage.last.size_bytes >= min(one.last.size_bytes for one in old)
            return "an empty start of over half the size"
        return "taken"

    def has_state(self, lineage):
        """Return whether a backup without a quorum has even later writes."""
        return lineage.last.without_quorum and lineage.newest >= self.true.revision


@pytest.mark.slow
def test_restore_takes_the_true_lineage_or_lists_it(tmp_path):
    outcomes = Counter()
    for seed in seeds(30):
        (directory := tmp_path / str(seed)).mkdir()
        life = Life(directory, seed)
        for _ in range(EVENTS_COUNT):
            life.step()
            outcomes[life.check()] += 1
    assert {"taken", REPLACED} <= outcomes.keys()
