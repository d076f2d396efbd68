"""Checks a member's promises against its disk, and that it can start after any power loss.

A crash exposes a missing fsync only within a few milliseconds, and only with further bad luck. So
each change of the disk is judged at once, by the worst that a power loss could leave of it.
"""

import re
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import product
from typing import Any

import google_crc32c
from google.protobuf.message import DecodeError

from kvorum.datadir.repair import COPY
from kvorum.embed.repair import DOWNLOAD
from kvorum.errors import KvorumError
from kvorum.mvcc.saved_index import MARK_BYTES, UnfitIndexError, read_saved
from kvorum.proto import snap_pb2
from kvorum.server.api.kv import KvApi
from kvorum.server.replication import core_config, node
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import CONSISTENT_INDEX, META
from kvorum.wal import snapfiles
from tests.simulation.checks import recovery
from tests.simulation.checks.durable_wal import DurableWal, segments_of
from tests.simulation.checks.raft_checks import Position, RaftHistory, Stored
from tests.simulation.checks.raft_observer import ObservedNode
from tests.simulation.situations import situation
from tests.simulation.world import disk
from tests.simulation.world.disk import Image, Inode, Listing
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine
lazy from tests.simulation.world.seams import Patches

WAL, SNAP = "data/member/wal", "data/member/snap"
STEPS = {
    "truncate .wal": situation("a WAL segment is being cut", pairs=True),
    "rename .snap": situation("a .snap file has no WAL record yet", pairs=True),
    "rename .snap.db": situation("a leader's database waits to be installed", pairs=True),
    "rename db": situation("the database has just been replaced", pairs=True),
    "unlink .wal": situation("a WAL segment is purged", pairs=True),
    "unlink .snap": situation("a .snap file is purged"),
    "rename db.keys": situation("db.keys has just been replaced"),
}
"""What a running member does to its files."""
START_STEPS = {
    "fsynced .wal.broken": situation("a WAL is opened with a torn record"),
    "unlink .snap": situation("a start deletes a snapshot that the WAL has not committed"),
    "unlink .snap.db": situation("a start deletes a leader's database"),
}
LATE_INSTALL = situation("a start installs a leader's database")
UNCOMMITTED_SNAPSHOT = situation("a snapshot record is durable before its commit", pairs=True)
TRUNCATION = situation("a leader's entries replace others in the WAL")
_COMPLETE = {".wal": WAL} | dict.fromkeys(
    ("db", COPY, "db.keys", "db.logouts", ".snap", ".snap.db"), SNAP
)
"""The files that get their names only when they are complete, and their directories."""
_NUMBERS = re.compile(r"[0-9a-f]{6,}-?|\d+")


class Disks:
    """The checks of all disks, and of the Raft cores that rely on them."""

    def __init__(self, sim: Simulation) -> None:
        self.history = RaftHistory(sim.kernel.fail)
        self.of: dict[Machine, Durability] = {}
        self.steps: Counter[tuple[str, str]] = Counter()
        """How often each step of a disk has followed another."""
        self.recovery_rate = 0.2
        """How likely a step is followed by a recovery of a copy, the first time that it is seen."""
        self._sim = sim

    def install(self, patches: Patches) -> None:
        """Call it before the seams copy `os`."""
        kernel, compact = self._sim.kernel, KvApi.compact

        def core(config: Any, make: Any = node.RawNode) -> Any:
            durability = self.of.get(kernel.thread.process.host)
            if durability is None:
                return make(config)
            return ObservedNode(config, self.history, durability.start(config.id))

        def checked_compact(api: KvApi, request: Any, raw: bytes) -> Any:
            response = compact(api, request, raw)
            if request.physical:
                durability = self.of[kernel.thread.process.host]
                response.add_done_callback(durability.compaction_check(request.revision))
            return response

        def checked_write(engine: Engine, batch: Any, write: Any = Engine.write):
            durability = self.of.get(kernel.thread.process.host)
            index = batch.rows[META.index].get(CONSISTENT_INDEX)
            # A received database is another member's, until the WAL has its index.
            is_copy = engine.path.name == DOWNLOAD
            if (
                durability is not None
                and index
                and engine.path.name.startswith("db")
                and not is_copy
            ):
                durability.check_commit(int.from_bytes(index, "big"))
            write(engine, batch)

        patches.set(Engine, "write", checked_write)
        disk.install(patches, kernel)
        patches.set(snapfiles.log, "disabled", True)
        patches.set(core_config, "RawNode", core)
        patches.set(KvApi, "compact", checked_compact)

    def add(self, machine: Machine) -> None:
        self.of[machine] = Durability(self._sim, machine)


class Durability:
    """Watches one machine's disk, across the restarts of its member.

    Attributes:
        rarity: 1/N if the disk's last step was the Nth of its kind in the cluster.
        undamaged: while the disk has lied and the member has not started, its former content.
    """

    def __init__(self, sim: Simulation, machine: Machine) -> None:
        self.wal = DurableWal(machine.name, sim.disks.history)
        self.rarity = 0.0
        self.undamaged: Image | None = None
        self._sim, self._machine, self._disk = sim, machine, machine.disk
        self._kernel, self._history = sim.kernel, sim.disks.history
        self._rng = sim.kernel.rng(f"{machine}/recovery")
        self._step = ""
        self._recorded: Position = 0, 0
        """A snapshot whose file a lying disk has taken, and that the member has started from."""
        self._member_id = 0
        self._options: Any = None
        self._indexes: dict[Inode, int] = {}
        """A lower bound of each database's durable consistent index."""
        self._disk.watchers.append(self._on_step)

    def _fail(self, check: str, detail: str) -> None:
        self._history.fail(check, f"{self._machine} {detail}")

    def start(self, member_id: int) -> Callable[[], Stored]:
        """Check the disk of a member that has opened its files. Returns the reader of its state."""
        has_lied = self.undamaged is not None
        self._member_id, self.undamaged, wal = member_id, None, self.wal
        listing = self._disk.listings(WAL)[0]
        wal.advance(listing)
        if has_lied and self._why_unstartable(listing, self._disk.listings(SNAP)[0]):
            self._recorded = max(place for place in wal.snapshots if place[0] <= wal.commit)
        segment = segments_of(listing).get(wal.sequence)
        if segment is None:
            self._fail("WAL replay", "starts with no durable WAL")
        if segment.inode.durable[wal.offset :].strip(b"\0"):
            # Later records could make them readable again.
            self._fail("WAL replay", f"starts with stale bytes after {wal.offset}")
        return lambda: wal.stored

    def observe(self) -> None:
        """Note a new server."""
        self._options = self._machine.server.options
        self.check_voters()

    def check_voters(self) -> None:
        """The checks of Raft count in the core's configuration, so that must be the model's."""
        server = self._machine.server
        wanted = self._sim.oracle.states[server.state.applied.index]
        config = server.node.raw.raft.tracker.config
        is_equal = config.voters == set(wanted.voters) and config.members == wanted.members.keys()
        if not is_equal and server.node.raw.raft.log.unstable.snapshot is None:
            self._fail("configuration", f"counts in {config}, not in {wanted.members}")

    def check_commit(self, index: int) -> None:
        """A running member's database may get only entries that are durable in its own WAL."""
        if self._machine.server is None:
            return
        history, stored = self._history, self.wal.stored
        entry = index, history.logs[history.committed[1]][index].term
        if not history.has(stored.last, entry):
            self._fail("commit before fsync", f"commits {entry} to its database with {stored}")

    def check_sent(self, message: Any) -> None:
        self._history.check_sent(self._member_id, message)

    # Each step of the disk.

    def _on_step(self, action: str, name: str) -> None:
        kind = _NUMBERS.sub("", name)
        step, steps = f"{action} {kind}", self._sim.disks.steps
        steps[self._step, step] += 1
        self.rarity, self._step = 1 / steps[self._step, step], step
        if self.undamaged is not None:
            return
        with self._kernel.unmetered():
            has_changed = action != "fsync" and kind not in {".wal", "db"}
            if action == "fsynced" and kind in {".wal", "wal"}:
                has_changed |= self._advance()
            if action == "rename" and kind in _COMPLETE:
                self._check_complete(name, kind)
            if has_changed or action in {"rename", "unlink"}:
                self._check_startable()
            if self._options and self._rng.random() < self.rarity * self._sim.disks.recovery_rate:
                self._recover_copy()
        if reached := (STEPS if self._machine.server else START_STEPS).get(step):
            self._kernel.reach(reached, self._machine)

    def _advance(self) -> bool:
        """Read the WAL's new records. Returns whether another snapshot may be started from."""
        wal = self.wal
        truncations, before = len(wal.replaced), (len(wal.snapshots), len(wal.pending))
        wal.advance(self._disk.listings(WAL)[0])
        if len(wal.replaced) > truncations and self._machine.server is not None:
            for index in (wal.replaced[-1], wal.stored.last[0]):
                recovery.check_replay(self._machine, self._history, index, wal.stored.last)
            self._kernel.reach(TRUNCATION, self._machine)
        if len(wal.pending) > before[1]:
            self._kernel.reach(UNCOMMITTED_SNAPSHOT, self._machine)
        return (len(wal.snapshots), len(wal.pending)) != before

    def _check_complete(self, name: str, kind: str) -> None:
        inode = self._disk.listings(_COMPLETE[kind])[-1].get(name)
        if inode is not None and inode.durable != inode.read():
            self._fail(
                "rename before fsync", f"has {name}, which a power loss may leave incomplete"
            )

    def _recover_copy(self) -> None:
        self.wal.advance(self._disk.listings(WAL)[0])
        if self.wal.stored.term:  # or it would bootstrap
            promises = self._history.promises[self._member_id]
            copy = recovery.Copy(self._sim, self._machine, self._options, self._rng)
            if self._rng.random() < 0.5:
                copy.start_after_power_loss(promises)
            else:
                copy.start_after_lie(self.wal.stored)

    def _check_startable(self) -> None:
        wal = self.wal
        if not (wal.sequence or wal.offset):
            return
        wals = self._disk.listings(WAL)
        wal.advance(wals[0])  # a power loss may have kept more than was durable
        for listing, snaps in product(wals[:1] + wals[1:][-1:], self._disk.listings(SNAP)):
            if reason := self._why_unstartable(listing, snaps):
                self._fail(
                    "unrecoverable disk",
                    f"{reason}, if a power loss after '{self._step}' leaves {[*listing, *snaps]}",
                )

    def _why_unstartable(self, listing: Listing, snaps: Listing) -> str | None:
        wal, segments = self.wal, segments_of(listing)
        start = self._newest_snapshot(snaps)
        if self._recorded in wal.snapshots:
            start = max(start, self._recorded)
        if start < wal.base:
            return f"lacks the leader's snapshot {wal.base}"
        if wal.sequence + 1 in segments:
            wal.check_successor(segments[wal.sequence + 1])
        first = max((n for n, one in segments.items() if one.first_index <= start[0]), default=None)
        if first is None or not segments.keys() >= {*range(first, wal.sequence + 1)}:
            return f"lacks a WAL segment after the snapshot {start}"
        if wal.snapshots[start] < first or (wal.stored.term and wal.state_sequence < first):
            return f"lacks the hard state or the record of {start} from segment {first} on"
        applied = self._consistent_index(snaps.get("db"), start[0])
        if applied > wal.stored.last[0]:
            return f"has a database at {applied}, beyond its WAL"
        is_unreadable = not applied and self._machine.was_damaged  # a peer has to help
        has_copy = start[0] <= self._consistent_index(snaps.get(COPY), start[0]) <= wal.commit
        if applied < start[0] and not (is_unreadable or has_copy):
            received = snaps.get(f"{start[0]:016x}.snap.db")
            if "db" not in snaps or self._consistent_index(received, start[0]) < start[0]:
                return f"has a database at {applied}, behind the snapshot {start}"
        return None

    def _newest_snapshot(self, snaps: Listing) -> Position:
        for name, inode in reversed(snaps.items()):
            if len(name) == 38 and name.endswith(".snap"):
                place = int(name[17:33], 16), int(name[:16], 16)
                if place in self.wal.snapshots and place[0] <= self.wal.commit:
                    with suppress(DecodeError):
                        file = snap_pb2.snapshot.FromString(bytes(inode.durable))
                        if file.data and google_crc32c.value(file.data) == file.crc:
                            return place
        return 0, 0

    def _consistent_index(self, database: Inode | None, needed: int) -> int:
        """Return the durable one, or a lower bound that is at least `needed`."""
        if self._indexes.get(database, -1) < needed:
            self._indexes[database] = self._read_number(database, b"consistent_index")
        return self._indexes[database]

    def _read_number(self, database: Inode | None, key: bytes) -> int:
        """Return the number that a durable row of `meta` begins with, or 0."""
        if database is None or not database.durable:
            return 0
        path = self._sim.directory / "durable"
        path.write_bytes(database.durable)
        with suppress(KvorumError), BoltFile.open(path) as file:
            return int.from_bytes((file.get(b"meta", key) or b"")[:8], "big")
        return 0

    # What a member says is done.

    def on_log(self, message: str) -> None:
        snaps = self._disk.listings(SNAP)
        if message == "saved the key index":
            with self._kernel.unmetered():
                self._check_saved_index(snaps[0].get("db.keys"))
        elif message in {"finished defragmenting directory", "applied snapshot"}:
            if snaps[0]["db"] is not snaps[-1]["db"]:
                self._fail("promise before fsync", f"has {message}, and may lose that database")
        elif message == "using the database of a received snapshot":
            self._kernel.reach(LATE_INSTALL, self._machine)

    def compaction_check(self, revision: int) -> Callable[[Any], None]:
        """Return the check of a physical compaction's response."""
        store = self._machine.server.state.store
        reloads = store.reloads

        def check(response: Any) -> None:
            if response.cancelled() or response.exception() or store.reloads != reloads:
                return  # a leader's database may be in the middle of its own compaction
            with self._kernel.unmetered():
                finished = self._read_number(
                    self._disk.listings(SNAP)[0]["db"], b"finishedCompactRev"
                )
            if finished < revision:
                self._fail("promise before fsync", f"has compacted {finished}, not {revision}")

        return check

    def _check_saved_index(self, file: Inode | None) -> None:
        """Compare the keys and leases in `db.keys` with the model's at its revision."""
        store, path = self._machine.server.state.store, self._sim.directory / "durable"
        path.write_bytes(file.durable if file else b"")
        marks = [store.backend.stamp[-MARK_BYTES:]]
        try:
            saved = read_saved(path, marks, keeps_tombstone=store.rules.keep_tombstone_at_compact)
        except UnfitIndexError as error:
            self._fail("saved index", f"has none that is durable: {error}")
        found = {key: saved.leases.get(key, 0) for key in saved.index.live}
        keys = self._sim.oracle.model.keys[saved.head.revision]
        wanted = {key: kv.lease for key, kv in keys.items()}
        if found != wanted:
            self._fail("saved index", f"has the keys and leases {found}, not {wanted}")
