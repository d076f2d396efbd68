"""Which lineage a restore takes without a flag, and when it refuses."""

from __future__ import annotations

import re
import zlib
from dataclasses import dataclass, field, replace

import pytest

from kvorum.cli.kvorum.backup_listing import catalog_text
from kvorum.errors import ConfigError
from kvorum.mvcc.revision import row_key
from kvorum.ops.backup.catalog.layout import FORMAT, Backup, Catalog, Segment
from kvorum.ops.backup.catalog.lineage import WITNESSES_MAX, group_lineages, superseded_by
from kvorum.ops.backup.catalog.listing import catalog_document
from kvorum.ops.recovery.point_in_time import RestoreTarget, choose_backups
from tests.cases import for_each


@dataclass
class Cluster:
    """One member. `rows` has the checksum of each revision that is still stored."""

    id: str = "same"
    revision: int = 1
    raft_offset: int = 3
    rows: dict = field(default_factory=dict)
    clock_ms: int = 0


class Story:
    """Builds a store from steps such as `A put 200, A full`, which are a second apart.

    A step names a lineage and a method. A new name is an empty cluster with the default ID.
    """

    def __init__(self, steps, *, is_old_release=False):
        self.clusters, self.backups, self.times = {}, [], {}
        self.is_old_release = is_old_release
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

    def new_id(self):
        self.cluster.id = self.name

    def clock(self, seconds):
        self.cluster.clock_ms = 1000 * int(seconds)

    def alias(self, name):
        """The same cluster, whose backups start another lineage."""
        self.clusters[self.name] = self.clusters[name]

    def survive(self, name, revision):
        rows = self.clusters[name].rows
        self.cluster.rows = {at: row for at, row in rows.items() if at <= int(revision)}
        self.cluster.revision = int(revision)

    def restore(self, name, revision):
        self.survive(name, revision)
        self.cluster.raft_offset = 4 - int(revision)

    def full(self, without_quorum=""):
        cluster, rows = self.cluster, list(self.cluster.rows.items())
        witnesses = rows[:WITNESSES_MAX] + rows[-WITNESSES_MAX:]
        backup = Backup(
            **{"directory": f"{self.name}-{self.now_ms}", "file": "", "sha256": "", "hash_kv": 0},
            **{"format": FORMAT, "member": "m1", "member_count": 1, "compact_revision": -1},
            cluster_id=cluster.id,
            lineage=self.name,
            revision=cluster.revision,
            raft_offset=cluster.raft_offset,
            time_ms=self.now_ms,
            size_bytes=600 + 50 * len(rows),
            witnesses={row_key(revision).hex(): row for revision, row in witnesses},
            without_quorum=bool(without_quorum),
        )
        own = group_lineages(one for one in self.backups if one.cluster_id == cluster.id)
        recorded = superseded_by(backup, own)
        if self.is_old_release:  # up to 0.6.0
            recorded = {name: at for name, at in recorded.items() if at > backup.revision}
        self.backups.append(replace(backup, supersedes=recorded))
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

    def prune(self):
        last = self._last()
        self.backups = [one for one in self.backups if one.lineage != self.name or one is last]

    def _last(self):
        return [one for one in self.backups if one.lineage == self.name][-1]


LIVE = "A put 200, A full, A segment 9"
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
    "a quorum recovery": (f"{LIVE}, A segment 900, B survive A 1000, B shrink 9, B full", "B"),
    "a migration": (f"{LIVE}, B alias A, B put 1, B full, B segment 1", "B"),
    "a successor with the same ID": (f"{LIVE}, B restore A 150, B full, B segment 90", "B"),
    "a successor with a slow clock": (f"{LIVE}, B restore A 150, B clock -99, B full", "B"),
    "a successor that has shrunk": (f"{LIVE}, B restore A 205, B shrink 1, B full", "B"),
    "a successor of segments": ("A full, A segment 900, B restore A 50, B full", "B"),
    "a successor after an empty start": (f"{WIPED}, B restore A 210, B full", "B"),
    "a successor of the small cluster": (f"{WIPED}, B restore E 2, B full", "B"),
    "the directory is put back": (f"{WIPED}, E segment 1, B alias A, B full", "B"),
    "the cluster outlives an empty backup": (f"{LIVE}, E full, A segment 1", "A"),
    "a new cluster of over half the size": (TWO, "B"),
    # Backups without a quorum, and those that could not verify continuity.
    "a stale member": (f"{LIVE}, X survive A 5, X full cut-off, A segment 1", "A"),
    "a stale member after a restore": (
        f"{LIVE}, B restore A 150, B full, A put 5, A full cut-off",
        "B",
    ),
    "the last member": (f"{CHURNED}, X full cut-off", "X"),
    "an unverified backup": (f"{CHURNED}, X full, A segment 1", "A"),
    "an unverified backup, and retention": (f"{CHURNED}, X full, A full, A prune", "A"),
    "a large unverified backup": (
        f"{CHURNED}, X put 900, X full, A shrink 0, A put 1, A full",
        "A",
    ),
    "an unverified backup of an idle cluster": (f"{CHURNED}, A segment 1, A shrink 1, X full", "X"),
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
    "segments of both": (f"{TWO}, B segment 1, A segment 1", "AB"),
    "segments of the lower one": (f"{LIVE}, B put 300, B full, B segment 1, A segment 1", "AB"),
    "a single backup that is ahead": (f"{LIVE}, B put 300, B full, A segment 1", "AB"),
    "a single backup of other data": (f"{TWO}, A segment 1", "AB"),
    "a drill": (f"{LIVE}, B restore A 210, B full, B segment 1, A segment 5", "AB"),
    "the original after a restored copy": (f"{FORKED}, C alias A, C full", "BC"),
    "one of two starts a lineage": (f"{TWO}, A full, B full, C alias A, C full", "BC"),
    "one of two loses its quorum": (f"{TWO}, A full, X alias A, X put 1, X full cut-off", "ABX"),
    # A cluster that came back empty.
    "an empty start": (WIPED, "AE"),
    "an empty start with a new ID": (f"{LIVE}, E new_id, E full", "AE"),
    "an empty start after a restore": (f"{RESTORED}, E full", "BE"),
    "an empty start that overtakes": (f"{WIPED}, E segment 900, E shrink 1, E full", "AE"),
    "an empty start after three keys": ("A put 3, A full, E full", "AE"),
    "one key after ten": ("A put 10, A full, E put 1, E full", "AE"),
    "an empty start after segments": ("A full, A segment 200, E put 1, E full", "AE"),
    "the same first write": (f"A put 1 setup, {LIVE}, E put 1 setup, E full", "AE"),
    "two empty starts": (f"{WIPED}, F put 1, F full", "AF"),
    "two empty starts with the same write": (f"{WIPED}, F put 1 E, F full", "AF"),
}
# These depend on what manifests record since 0.7.0.
NEW_CASES = {
    "alternating backups, and retention": (f"{TWO}, A full, A prune, B full, B prune", "AB"),
    "segments, and a fast clock": (f"{LIVE}, B clock 99, B put 300, B full, A segment 1", "AB"),
    "a higher successor with a slow clock": (
        f"{LIVE}, B restore A 210, B put 9, B clock -99, B full",
        "B",
    ),
    "an unverified backup of the last revision": (f"{CHURNED}, X full, A segment 0", "A"),
}


def outcome(catalog, target):
    try:
        return choose_backups(catalog, target)[0].lineage
    except ConfigError as error:
        return "".join(sorted(re.findall(r"(?:pass|or) --lineage=(\w+) \(", str(error))))


@pytest.mark.parametrize("case", CASES | NEW_CASES)
def test_restore_without_flag_takes_the_successor_or_lists_the_choices(case):
    steps, expected = (CASES | NEW_CASES)[case]
    for is_old_release in {False, case in CASES}:
        catalog = Story(steps, is_old_release=is_old_release).catalog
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
    ],
)
def test_restore_to_the_time_of_a_backup_follows_the_same_rules(case, backup, expected):
    story = Story(CASES[case][0])
    assert outcome(story.catalog, RestoreTarget(time_ms=story.times[backup])) == expected
