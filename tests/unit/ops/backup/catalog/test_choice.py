"""Which lineage a restore takes without a flag, and when it refuses."""

import random
import re
import zlib
from dataclasses import dataclass, field, replace

import pytest

from kvorum.cli.kvorum.backup_listing import catalog_text
from kvorum.errors import ConfigError
from kvorum.mvcc.revision import row_key
from kvorum.ops.backup.catalog.choice import forked_from, highest_revision
from kvorum.ops.backup.catalog.layout import (
    FORMAT,
    MANIFEST_BYTES_MAX,
    Backup,
    Catalog,
    Segment,
    new_directory_name,
    read_catalog,
)
from kvorum.ops.backup.catalog.lineage import (
    OTHERS_MAX,
    WITNESSES_MAX,
    group_lineages,
    superseded_by,
)
from kvorum.ops.backup.catalog.listing import catalog_document
from kvorum.ops.backup.catalog.origin import with_origin
from kvorum.ops.recovery.point_in_time import RestoreTarget, choose_backups
from tests.support.cases import for_each
from tests.unit.ops.backup.catalog import store_life

CURRENT = "current"


@dataclass
class Cluster:
    """One member. `rows` has the checksum of each revision that is still stored."""

    id: str = "same"
    revision: int = 1
    raft_offset: int = 3
    compacted: int = -1
    member_count: int = 1
    rows: dict = field(default_factory=dict)
    clock_ms: int = 0
    peer_url: str = "http://10.0.0.1:2380"
    writes_in_flight: int = 0
    """How far the lower bound of the Raft offset is off."""


class Story:
    """Builds a store from steps such as `A put 200, A full`, which are a second apart.

    A step names a lineage and a method. A new name is an empty cluster with the default ID.
    """

    def __init__(self, steps, release=CURRENT):
        self.clusters, self.backups, self.times = {}, [], {}
        self.release = release
        for second, step in enumerate(steps.split(", "), 1000):
            self.name, method, *arguments = step.split()
            self.cluster = self.clusters.setdefault(self.name, Cluster())
            self.now_ms = 1000 * second + self.cluster.clock_ms
            getattr(self, method)(*arguments)
        self.catalog = Catalog(self.backups)

    def put(self, count, value=""):
        for _ in range(int(count)):
            self.cluster.revision += 1
            row = f"{value or self.name} {self.cluster.revision}"
            self.cluster.rows[self.cluster.revision] = zlib.crc32(row.encode())

    def shrink(self, count):
        self.cluster.rows = dict(list(self.cluster.rows.items())[: int(count)])

    def drop(self, count):
        self.cluster.rows = dict(list(self.cluster.rows.items())[int(count) :])

    def busy(self):
        self.cluster.writes_in_flight = 5

    def new_id(self):
        self.cluster.id = self.name

    def at(self, host):
        self.cluster.peer_url = f"http://{host}:2380"

    def members(self, count, running):
        """Each takes a Raft entry to be added, and each that runs another for its URLs."""
        self.cluster.member_count = int(count)
        self.cluster.raft_offset = int(count) + int(running)

    def bump(self, revision):
        self.cluster.raft_offset -= int(revision) - self.cluster.revision
        self.cluster.revision = self.cluster.compacted = int(revision)

    def clock(self, seconds):
        self.cluster.clock_ms = 1000 * int(seconds)

    def alias(self, name):
        """The same cluster, whose backups start another lineage."""
        self.clusters[self.name] = self.clusters[name]

    def survive(self, name, revision):
        rows = self.clusters[name].rows
        self.cluster.rows = {at: row for at, row in rows.items() if at <= int(revision)}
        self.cluster.revision = int(revision)

    def copy(self, name):
        """Take its volume as it was three revisions ago."""
        original = self.clusters[name]
        self.survive(name, original.revision - 3)
        self.cluster.raft_offset, self.cluster.compacted = original.raft_offset, original.compacted

    def compact(self):
        self.cluster.compacted = self.cluster.revision

    def idle(self, entries):
        """Commit Raft entries that make no revision."""
        self.cluster.raft_offset += int(entries)

    def restore(self, name, revision):
        self.survive(name, revision)
        self.cluster.raft_offset = 4 - int(revision)

    def full(self, without_quorum=""):
        cluster, rows = self.cluster, list(self.cluster.rows.items())
        witnesses = rows[:WITNESSES_MAX] + rows[-WITNESSES_MAX:]
        backup = Backup(
            **{"file": "", "sha256": "", "hash_kv": 0},
            **{"format": FORMAT, "member": "m1", "compact_revision": cluster.compacted},
            member_count=cluster.member_count,
            directory=new_directory_name((one.directory for one in self.backups), self.now_ms),
            initial_cluster=f"m1={cluster.peer_url}",
            cluster_id=cluster.id,
            lineage=self.name,
            revision=cluster.revision,
            raft_offset=cluster.raft_offset - cluster.writes_in_flight,
            time_ms=self.now_ms,
            size_bytes=600 + 50 * len(rows),
            witnesses={row_key(revision).hex(): row for revision, row in witnesses},
            without_quorum=bool(without_quorum),
        )
        known = [one for one in self.backups if one.cluster_id == cluster.id]
        recorded = superseded_by(
            backup, group_lineages(self.backups if self.release == CURRENT else known)
        )
        if self.release == "0.6.0":
            recorded = {name: at for name, at in recorded.items() if at > backup.revision}
        backup = replace(backup, supersedes=recorded)
        if self.release == "0.1.0":
            backup = replace(backup, format=1, witnesses={}, supersedes={})
        if self.release == CURRENT:
            backup = replace(backup, raft_offset_spread=cluster.writes_in_flight)
            backup = with_origin(backup, self.backups, ())
        self.backups.append(backup)
        self.times.setdefault(self.name, self.now_ms)

    def segment(self, count):
        self.put(count)
        backup = self._last()
        segment = Segment(
            **{"name": "", "sha256": "", "predecessor": "0"},
            first=backup.newest + 1,
            last=self.cluster.revision,
            begin_ms=self.now_ms,
            end_ms=self.now_ms,
            witness=self.cluster.rows.get(self.cluster.revision, 0),
        )
        longer = replace(backup, segments=(*backup.segments, segment))
        self.backups[self.backups.index(backup)] = longer

    def late(self, count):
        """Store a segment that was received before the last step, and lacks the last revisions."""
        self.now_ms -= 1500
        cluster = self.cluster
        self.cluster = replace(cluster, revision=cluster.revision - int(count))
        self.segment(0)

    def prune(self, keep=1):
        expired = [one for one in self.backups if one.lineage == self.name][: -int(keep)]
        self.backups = [one for one in self.backups if one not in expired]

    def write_as(self, release):
        self.release = release

    def _last(self):
        return [one for one in self.backups if one.lineage == self.name][-1]


LIVE = "A put 200, A full, A segment 9"
BUMPED = f"A bump 9000, {LIVE}"
RESTORED = f"{LIVE}, B restore A 205, B new_id, B full, B segment 3"
WIPED = f"{LIVE}, E put 1, E full"
TWO = f"{LIVE}, B put 150, B full"
FORKED = f"{LIVE}, B restore A 205, B put 3, B full"
CHURNED = f"{LIVE}, A shrink 0, A put 20, X alias A"

# Each case has its steps, and the lineage that is taken, or those that the refusal lists.
CASES = {
    # Ordinary restores. A secondary store has the same manifests as the primary one.
    "one lineage": (f"{LIVE}, A full", "A"),
    "a first restore": (RESTORED, "B"),
    "a second restore from the old lineage": (f"{RESTORED}, C restore A 9, C new_id, C full", "C"),
    "a second restore with the same ID": (f"{FORKED}, C restore A 210, C full", "C"),
    "a copy of a cluster that began with a bump": (f"{BUMPED}, B copy A, B put 3, B full", "AB"),
    "such a copy that has compacted": (f"{BUMPED}, B copy A, B put 9, B compact, B full", "AB"),
    "a copy from before the oldest backup of such a cluster": (
        "A bump 9000, A put 200, B copy A, A idle 50, A full, A segment 9, B put 3, B full",
        "AB",
    ),
    "a restore of such a cluster": (f"{BUMPED}, B restore A 9205, B new_id, B full", "B"),
    "a recovery of such a cluster": (f"{BUMPED}, B survive A 9150, B bump 99000, B full", "B"),
    "a new release after such a cluster": (f"{BUMPED}, B new_id, B bump 99000, B full", "AB"),
    "a quorum recovery": (f"{LIVE}, B survive A 150, B bump 9000, B full", "B"),
    "a quorum recovery that compacts every witness": (
        f"{LIVE}, B survive A 210, B shrink 0, B put 1, B bump 9000, B full",
        "B",
    ),
    "a restore to other peer URLs": (f"{LIVE}, B restore A 205, B new_id, B at b, B full", "AB"),
    "a restore to the default peer URL": (
        f"A at localhost, {LIVE}, B restore A 205, B new_id, B at localhost, B full",
        "AB",
    ),
    "--force-new-cluster on a member that was behind": (
        f"{LIVE}, A segment 900, B survive A 1000, B shrink 9, B full",
        "AB",
    ),
    "a migration": (f"{LIVE}, B alias A, B put 1, B full, B segment 1", "B"),
    "a successor with the same ID": (f"{LIVE}, B restore A 150, B full, B segment 90", "B"),
    "a successor with a slow clock": (f"{LIVE}, B restore A 150, B clock -99, B full", "B"),
    "a successor that has shrunk": (f"{LIVE}, B restore A 205, B shrink 1, B full", "B"),
    "a restore of keys that only segments have": (
        "A full, A segment 900, B restore A 50, B full",
        "AB",
    ),
    "a successor after an empty start": (f"{WIPED}, B restore A 210, B full", "B"),
    "a successor of the small cluster": (f"{WIPED}, B restore E 2, B bump 9000, B full", "B"),
    "the directory is put back": (f"{WIPED}, E segment 1, B alias A, B full", "BE"),
    "the cluster outlives an empty backup": (f"{LIVE}, E full, A segment 1", "AE"),
    "a new cluster of a similar size": (TWO, "AB"),
    "a restore that shares no witness": (
        f"{LIVE}, B restore A 150, B shrink 0, B put 9, B full",
        "AB",
    ),
    "a restore that shares no witness, of the same size": (
        "A put 40, A full, A segment 900, B restore A 900, B drop 850, B full",
        "AB",
    ),
    "a restore that shares no witness with the last one": (
        f"{RESTORED}, B shrink 9, B full, C restore B 205, C drop 9, C put 9, C full",
        "ABC",
    ),
    "a new cluster ID with the same writes": (
        "A put 200, A full, B put 200 A, B new_id, B full, E full",
        "ABE",
    ),
    "a restore after alternating backups": (f"{TWO}, A full, B full, C restore A 210, C full", "C"),
    "a restore after another cluster's backup": (
        f"{LIVE}, B new_id, B full, A full, C restore A 210, C full",
        "C",
    ),
    "a restore that seems to continue a drill": (
        f"{LIVE}, D restore A 5, D shrink 0, D put 9, D full,"
        " B restore A 5, B put 20, B shrink 4, B full",
        "B",
    ),
    # Backups without a quorum, and those that could not verify continuity.
    "a stale member": (f"{LIVE}, X survive A 5, X full cut-off, A segment 1", "A"),
    "a stale member after a restore": (
        f"{LIVE}, B restore A 150, B full, A put 5, A full cut-off",
        "AB",
    ),
    "the last member": (f"{CHURNED}, X full cut-off", "X"),
    "an unverified backup": (f"{CHURNED}, X full, A segment 1", "A"),
    "an unverified backup, and retention": (f"{CHURNED}, X full, A full, A prune", "A"),
    "a large unverified backup": (
        f"{CHURNED}, X put 900, X full, A shrink 0, A put 1, A full",
        "A",
    ),
    "an unverified backup of an idle cluster": (f"{CHURNED}, A segment 1, A shrink 1, X full", "X"),
    "a stale member of another cluster": (f"{LIVE}, X new_id, X full cut-off", "AX"),
    "a large stale member": (
        f"{CHURNED}, A full, X put 900, X full cut-off, X shrink 0, A put 1, A full,"
        " Y put 150, Y full cut-off",
        "AY",
    ),
    "a member that is far ahead": ("A full, X put 200, X full cut-off, A segment 300", "A"),
    "a stale member before the first quorum": ("X full cut-off, A put 200, A full", "A"),
    "never a quorum": ("X full cut-off, A put 200, A full cut-off", "A"),
    "a stale member that catches up": (
        f"{LIVE}, X survive A 5, X full cut-off, A shrink 0, A put 9, X alias A, X full",
        "X",
    ),
    "another stale member between two lineages": (
        f"{LIVE}, X put 150, X full cut-off, B alias A, B full",
        "BX",
    ),
    "a stale member is no turn of its cluster": (
        f"{LIVE}, X put 150, X full cut-off, B alias A, B full, C alias X, C full",
        "BC",
    ),
    "unverified backups around one of the same revision": (
        f"{CHURNED}, X full, A full, X full",
        "X",
    ),
    # Two histories with one ID.
    "alternating backups": (f"{TWO}, A full, B full", "AB"),
    "alternating lineages": (f"{TWO}, C alias A, C full, D alias B, D full", "CD"),
    "one turn of another cluster": (f"{TWO}, C alias A, C full", "BC"),
    "turns of a small cluster": (
        f"{WIPED}, B alias A, B full, F alias E, F full, C alias A, C full",
        "CF",
    ),
    "turns of an idle cluster": (
        "B put 5, B full, A put 200, A shrink 0, A put 20, A full, B full",
        "AB",
    ),
    "turns of an empty cluster": (f"{LIVE}, E full, A full, E full", "AE"),
    "turns of two empty clusters": ("A put 9, A shrink 0, A full, E full, A full, E full", "AE"),
    "segments of both": (f"{TWO}, B segment 1, A segment 1", "AB"),
    "segments of the lower one": (f"{LIVE}, B put 300, B full, B segment 1, A segment 1", "AB"),
    "a single backup that is ahead": (f"{LIVE}, B put 300, B full, A segment 1", "AB"),
    "a single backup of other data": (f"{TWO}, A segment 1", "AB"),
    "a drill": (f"{LIVE}, B restore A 210, B full, B segment 1, A segment 5", "AB"),
    "the original after a restored copy": (f"{FORKED}, C alias A, C full", "BC"),
    "one of two starts a lineage": (f"{TWO}, A full, B full, C alias A, C full", "BC"),
    "one of two loses its quorum": (f"{TWO}, A full, X alias A, X put 1, X full cut-off", "BX"),
    "a single backup of other data, before the first": (
        "B put 9, B full, A put 200, A full, B segment 300",
        "AB",
    ),
    "a new lineage of one of two": (f"{TWO}, A full, C alias A, C full", "BC"),
    "a new lineage of one of two that fork": (
        f"{LIVE}, B survive A 5, B full, A full, C alias A, C full",
        "ABC",
    ),
    "a new lineage with a rival of its own": (
        "A put 5, A full, B alias A, B full, C put 150, C full, B full",
        "BC",
    ),
    "one turn of a small restored cluster": (
        f"{LIVE}, B restore A 5, B shrink 0, B put 9, B full, C alias A, C full",
        "BC",
    ),
    "the original after a copy without writes": (
        f"{LIVE}, B restore A 150, B full, C alias A, C full",
        "ABC",
    ),
    "the best member after one that was behind": (
        f"{LIVE}, B survive A 150, B full, C alias A, C full",
        "ABC",
    ),
    "the best member after two recoveries": (
        f"{LIVE}, B survive A 150, B full, D alias B, D full, C alias A, C full",
        "ACD",
    ),
    "a turn that the cluster may continue": (
        f"{LIVE}, B put 150, B shrink 0, B put 120, B shrink 110, B full, A put 900,"
        " C alias A, C full",
        "ABC",
    ),
    "a drill with a new ID between two lineages": (
        f"{LIVE}, B restore A 205, B new_id, B put 3, B full, C alias A, C full",
        "BC",
    ),
    "a drill with a new ID, long ago": (
        f"{LIVE}, B restore A 205, B new_id, B put 3, B full, A full, C alias A, C full",
        "BC",
    ),
    "a queue whose witnesses return": (
        "A put 200, A full, B alias A, B put 100, B full, C alias A, C drop 168,"
        " C put 100, C full, D alias A, D drop 100, D put 100, D full",
        "D",
    ),
    "the old directory after a recovery": (
        f"{LIVE}, B survive A 210, B put 9, B full, C alias A, C full",
        "BC",
    ),
    "the original after a copy that it does not contradict": (
        f"{LIVE}, B restore A 210, B put 9, B full, C alias A, C full",
        "BC",
    ),
    "a small original after a restored copy": (
        f"{LIVE}, B restore A 210, B put 99, B full, A shrink 0, A put 9, C alias A, C full",
        "BC",
    ),
    # A cluster that came back empty.
    "an empty start": (WIPED, "AE"),
    "an empty start with a new ID": (f"{LIVE}, E new_id, E full", "AE"),
    "an empty start after a restore": (f"{RESTORED}, E full", "ABE"),
    "an empty start that overtakes": (f"{WIPED}, E segment 900, E shrink 1, E full", "AE"),
    "an empty start after three keys": ("A put 3, A full, E full", "AE"),
    "one key after ten": ("A put 10, A full, E put 1, E full", "AE"),
    "an empty start after segments": ("A full, A segment 200, E put 1, E full", "AE"),
    "the same first write": (f"A put 1 setup, {LIVE}, E put 1 setup, E full", "AE"),
    "the same first write while members are missing": (
        f"A put 1 setup, {LIVE}, E members 5 3, E put 1 setup, E full",
        "AE",
    ),
    "two empty starts": (f"{WIPED}, F put 1, F full", "AEF"),
    "two empty starts with the same write": (f"{WIPED}, F put 1 E, F full", "AF"),
    "the same first write, and many more": (
        f"A put 1 setup, {LIVE}, E put 1 setup, E put 300, E shrink 3, E full",
        "AE",
    ),
    "an empty start after a drill": (
        f"{LIVE}, B restore A 210, B new_id, B full, A segment 50, E full",
        "ABE",
    ),
    "an empty start after a drill of the last revision": (
        f"{LIVE}, B restore A 210, B new_id, B put 1, B full, E full",
        "ABE",
    ),
    "an empty start, and a drill of the old data": (
        f"{WIPED}, B restore A 210, B new_id, B full, B shrink 1, B full, F alias E, F full",
        "ABF",
    ),
    "an empty start that is much smaller, with many segments": (
        f"{LIVE}, E full, E segment 900",
        "AE",
    ),
    "an empty start that has deleted its keys": (
        "A put 3, A full, E put 2, E shrink 0, E full",
        "AE",
    ),
    "an empty start after a backup of format 1": (
        "A write_as 0.1.0, A put 3, A full, E write_as current, E full",
        "AE",
    ),
    "an empty start after an unverified backup": (
        f"{CHURNED}, X full, A segment 1, A full, E full",
        "AE",
    ),
    "an empty start that joins an old lineage": (
        "E full, A put 200, A new_id, A full, E full, E prune",
        "AE",
    ),
    "an empty start that resembles an old small cluster": (
        "S put 1 setup, S full, A put 1 setup, A put 200, A new_id, A full,"
        " E put 1 setup, E put 1, E full",
        "AE",
    ),
    "an empty start, and a member that was cut off": (
        f"{WIPED}, X alias A, X put 5, X full cut-off",
        "EX",
    ),
    "an empty start in a store that began empty": (
        "B full, A put 200, A full, C alias A, C full, E full",
        "CE",
    ),
    "an empty start that overtakes an idle cluster": (
        "A put 200, A full, E full, A full, E segment 300",
        "AE",
    ),
    # A cluster that has shrunk between two backups.
    "a cleanup": (f"{CHURNED}, X full", "X"),
    "two cleanups of a successor": (
        f"{RESTORED}, B shrink 0, B put 9, X alias B, X full, X shrink 0, X put 9,"
        " Y alias B, Y full",
        "Y",
    ),
    "a cleanup that only a stale member can verify": (
        f"{LIVE}, X survive A 40, X full cut-off, A drop 33, A shrink 5, A put 9,"
        " Y alias A, Y full",
        "Y",
    ),
    "an empty start after a cleanup": (f"{CHURNED}, X full, E full", "EX"),
    "a cleanup after a restore": (f"{RESTORED}, B shrink 0, B put 9, X alias B, X full", "X"),
}
# These depend on what manifests record since 0.7.0.
NEW_CASES = {
    "alternating backups, and retention": (f"{TWO}, A full, A prune, B full, B prune", "AB"),
    "segments, and a fast clock": (f"{LIVE}, B clock 99, B put 300, B full, A segment 1", "AB"),
    "a higher successor with a slow clock": (
        f"{LIVE}, B restore A 210, B put 9, B clock -99, B full",
        "B",
    ),
    "an unverified backup of the last revision": (f"{CHURNED}, X full, A segment 0", "X"),
    "a segment that lags behind a backup": (f"{CHURNED}, X full, A late 5", "X"),
    "a lower segment, long after a backup": (f"{CHURNED}, X full, A clock 99, A late 5", "AX"),
    "a lower segment, long before the next backup": (
        f"{CHURNED}, X full, A clock 99, A late 5, X clock 200, X full",
        "AX",
    ),
    "a lagging segment beside a restored copy": (
        f"{LIVE}, B restore A 210, B put 9, B full, A segment 1",
        "AB",
    ),
    "a lagging segment of other data": ("A full, A put 1, B put 150, B full, A late 0", "AB"),
    "a lagging segment beside a restored copy that is ahead": (
        f"{CHURNED}, B restore A 230, B full, A late 5",
        "AB",
    ),
    "a segment just after another cluster's backup": (
        "A put 1, A full, B put 50, B shrink 0, B put 9, B full, A segment 1",
        "AB",
    ),
    "two unverified backups": (f"{CHURNED}, X full, X put 1, X full, A segment 1", "A"),
}
# These depend on the stored origin, or on the upper bound of the Raft offset.
ORIGIN_CASES = {
    "a busy empty start with the same first write": (
        f"A put 1 setup, {LIVE}, E put 1 setup, E busy, E full",
        "AE",
    ),
    "a busy empty start after segments": ("A full, A segment 200, E put 1, E busy, E full", "AE"),
    "a successor that moves, and retention": (f"{RESTORED}, B at b, B full, B prune", "B"),
    "a drill at the same peer URL, and retention": (
        f"{RESTORED}, A segment 1, B full, B prune",
        "AB",
    ),
    "a drill with a fast clock": (
        f"{LIVE}, B restore A 205, B new_id, B clock 99, B full, A segment 1",
        "AB",
    ),
    "a busy cleanup": (f"{CHURNED}, X busy, X full", "X"),
    "a successor that shrinks, and retention": (
        f"{RESTORED}, B shrink 0, B segment 9, B full, B prune",
        "B",
    ),
    "an empty start that overtakes, and retention": (
        f"{WIPED}, E segment 900, E shrink 0, E put 1, E full, E prune",
        "AE",
    ),
    "a cleanup after an empty start, and retention": (
        f"{WIPED}, E segment 900, E shrink 0, E put 1, E full, E prune, E shrink 0,"
        " E put 1, X alias E, X full",
        "AEX",
    ),
    "a backup by an earlier release, and retention": (
        f"{RESTORED}, B shrink 0, B segment 9, B write_as 0.7.0, B full,"
        " B write_as current, B full, B prune 2",
        "B",
    ),
    "a drill of an empty start, and retention": (
        f"{WIPED}, B restore E 2, B new_id, B full, E full, E prune, E shrink 0, E put 1,"
        " X alias E, X full",
        "ABX",
    ),
    "a cleanup after an empty start": (
        f"{WIPED}, E segment 900, E shrink 0, E put 1, X alias E, X full",
        "AEX",
    ),
    "a segment that lags behind the second backup": (
        f"{CHURNED}, X full, X clock 99, X put 20, X full, A late 5",
        "X",
    ),
    "a cluster that has been overtaken by another": (
        "A put 5, A full, B put 50, B shrink 0, B put 9, B full, A segment 900,"
        " B shrink 0, B put 9, C alias B, C full",
        "AC",
    ),
    "a restore settles nothing about a later cluster": (
        f"{LIVE}, B restore A 5, B full, O put 900, O new_id, O full, B shrink 0,"
        " B put 9, X alias B, X full, Y alias B, Y full",
        "AOY",
    ),
    "an unverified backup that a stale member continues, and retention": (
        f"{CHURNED}, X full, A segment 1, A full, A prune, X put 300, X full cut-off",
        "X",
    ),
}
ALL_CASES = CASES | NEW_CASES | ORIGIN_CASES


def outcome(catalog, target):
    try:
        return choose_backups(catalog, target)[0].lineage
    except ConfigError as error:
        return "".join(sorted(re.findall(r"(?:pass|or) --lineage=(\w+) \(", str(error))))


@pytest.mark.parametrize("case", ALL_CASES)
def test_restore_without_flag_takes_the_successor_or_lists_the_choices(case):
    steps, expected = ALL_CASES[case]
    releases = {"0.6.0": CASES, "0.7.0": CASES | NEW_CASES, CURRENT: ALL_CASES}
    for release in (release for release, cases in releases.items() if case in cases):
        catalog = Story(steps, release).catalog
        assert outcome(catalog, RestoreTarget()) == expected
        for name in expected:
            assert outcome(catalog, RestoreTarget(lineage=name)) == name
        text, listed = catalog_text(catalog), catalog_document(catalog)["restore"]
        if len(expected) == 1:
            assert f"lineage {expected} (newest)" in text
            assert listed == {"lineage": expected, "refusal": "", "choices": []}
        else:
            assert outcome(catalog, RestoreTarget(revision=1)) == expected
            assert "(newest)" not in text
            assert f"{listed['refusal']}, so a restore needs --lineage" in text
            assert (listed["lineage"], sorted(listed["choices"])) == (None, list(expected))


@for_each(
    ("case", "backup", "expected"),
    [
        ("an empty start", "A", "A"),
        ("an empty start", "E", "AE"),
        ("an empty start with a new ID", "A", "A"),
        ("two empty starts", "A", "A"),
        ("two empty starts", "E", "AE"),
        ("a successor with the same ID", "A", "A"),
        ("alternating backups", "A", "AB"),
        ("segments of both", "B", "AB"),
        ("a restore after alternating backups", "A", "AB"),
        ("a restore after another cluster's backup", "A", "AB"),
    ],
)
def test_restore_to_the_time_of_a_backup_follows_the_same_rules(case, backup, expected):
    story = Story(CASES[case][0])
    assert outcome(story.catalog, RestoreTarget(time_ms=story.times[backup])) == expected


@for_each(
    ("steps", "relation", "expected"),
    [
        (RESTORED, "restored", "B"),
        (RESTORED, "discarded", "B"),
        (f"{LIVE}, B restore A 205, B new_id, B at drill, B full", "restored", "AB"),
        (f"{LIVE}, B alias A, B full", "recovered", "B"),
        (f"{LIVE}, B survive A 150, B full", "recovered", "AB"),
        (f"{LIVE}, B alias A, B full", "started_empty", "AB"),
        (f"{LIVE}, B put 300 other, B full", "continues", "AB"),
    ],
)
def test_origin_of_release_0_8_counts_only_as_evidence(steps, relation, expected):
    first, second = Story(steps, "0.7.0").backups
    catalog = Catalog([first, replace(second, origin={"A": relation})])
    assert outcome(catalog, RestoreTarget()) == expected


@pytest.mark.slow
def test_many_lineages_of_an_earlier_release_leave_two_choices_and_small_manifests():
    def queue(name):
        cleanups = (
            f"{name}{n} alias {name}, {name} shrink 0, {name} put 1, {name}{n} full"
            for n in range(OTHERS_MAX // 2 + 5)
        )
        return ", ".join(cleanups)

    story = Story(
        f"A write_as 0.6.0, A put 1, {queue('A')}, A put 200, Z alias A, Z full, E new_id, E full,"
        f" {queue('E')}, Y alias E, Y write_as current, Y full"
    )
    assert len(story.backups[-1].supersedes) == OTHERS_MAX
    assert len(story.backups[-1].manifest()) < MANIFEST_BYTES_MAX / 2
    assert outcome(story.catalog, RestoreTarget()) == "YZ"
    assert outcome(story.catalog, RestoreTarget(time_ms=story.times["Z"])) == "Z"


@for_each(
    ("steps", "expected"),
    [
        ("A full", 210),
        ("B restore A 5, B new_id, B at b, B bump 9000, B full, B segment 1", 9001),
        ("B new_id, B bump 9000, B full", 9000),
        ("B new_id, B at b, B bump 9000, B put 9, B full", 210),
        (
            "B restore A 5, B new_id, B at b, B full, B shrink 0, B put 9, B full, B prune,"
            " C restore B 14, C new_id, C at c, C bump 9000, C full",
            9000,
        ),
    ],
)
def test_highest_revision_covers_successors_but_no_other_cluster(steps, expected):
    assert highest_revision("A", Story(f"{LIVE}, {steps}").backups) == expected


def test_only_a_contradicting_chain_of_the_same_lineage_is_a_fork(tmp_path):
    writer, original = store_life.StoreWriter(tmp_path, 0, random.Random(0)), store_life.Cluster()
    original.put(b"key", b"common")
    writer.back_up(original)
    copy = original.copy()
    copy.put(b"key", b"copy")
    fork = writer.back_up(copy)
    stranger = replace(fork, lineage="other")
    backups = [*read_catalog(writer.store).backups, stranger]
    assert forked_from(backups[0], original, backups) == []  # it lacks that revision
    original.put(b"key", b"original")
    assert forked_from(backups[0], original, backups) == [fork]


def test_chain_that_goes_on_behind_a_backup_with_a_gap_is_a_fork(tmp_path):
    writer = store_life.StoreWriter(tmp_path, 0, random.Random(0))
    live, twin = store_life.Cluster(), store_life.Cluster()
    chain = writer.back_up(live)
    for _ in range(9):
        twin.put(b"key", b"twin")
    twin.compact()
    live.put(b"key", b"live")
    late = writer.capture(live, 2)
    joined = writer.back_up(twin)
    writer.append(chain, late)  # it was received before that backup, as in one history
    assert forked_from(joined, twin, read_catalog(writer.store).backups) == []
    live.put(b"key", b"live")
    writer.append(chain, writer.capture(live, 3))
    backups = read_catalog(writer.store).backups
    assert forked_from(joined, twin, backups) == [backups[0]]
