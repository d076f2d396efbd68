"""Reads a member's files as a restart would, right after they were written.

A real restart reads a wrong file only if it comes before the next write has repaired it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kvorum.mvcc.saved_index import read_saved
from kvorum.proto.raftpb import Entry
from kvorum.storage.buckets import MARKS
from kvorum.wal import WalSnapshot, reader
from kvorum.wal.segments import segments_from
from tests.simulation.machine import Machine
from tests.simulation.model import Model


def observe_wal(machine: Machine) -> None:
    """Replay the WAL after each truncation of the log, from snapshots that may be taken later."""
    writer, directory = machine.server._disk, machine.server.options.wal_path
    save, last_index = writer._save, machine.server.node._storage.last_index()

    def check(start: Entry, written: Sequence[Entry]) -> None:
        collector = reader.ContentsCollector(WalSnapshot(start.index, start.term))
        segments = segments_from(directory, start.index, "")
        reader.read_segments(segments, collector.take, collector.take_run)
        found, wanted = (
            [(entry.index, entry.term) for entry in entries]
            for entries in (collector.contents.entries, written)
        )
        machine.kernel.check(
            found == wanted,
            "WAL replay",
            lambda: f"after entry {start.index}, {machine} wrote {wanted} and reads {found}",
        )

    def observed_save(state: Any, entries: Sequence[Entry], *, must_sync: bool) -> None:
        nonlocal last_index
        save(state, entries, must_sync=must_sync)
        if entries:
            is_truncation, last_index = entries[0].index <= last_index, entries[-1].index
            if is_truncation:
                log = _last_versions(entries)
                check(log[0], log[1:])
                check(log[-1], ())

    writer._save = observed_save


def _last_versions(entries: Sequence[Entry]) -> list[Entry]:
    """Drop the entries that the same write replaces."""
    log: list[Entry] = []
    for entry in entries:
        while log and log[-1].index >= entry.index:
            log.pop()
        log.append(entry)
    return log


def check_saved_index(machine: Machine, model: Model) -> None:
    """Compare the keys and leases in `db.keys` with the model's at its revision."""
    store = machine.server.state.store
    saved = read_saved(
        machine.server.options.snap_path / "db.keys",
        [mark for mark, _ in store.backend.range(MARKS, b"", None)],
        keeps_tombstone=store.rules.keep_tombstone_at_compact,
    )
    found = {key: saved.leases.get(key, 0) for key in saved.index.live}
    wanted = {key: kv.lease for key, kv in model.keys[saved.head.revision].items()}
    machine.kernel.check(
        found == wanted,
        "saved index",
        lambda: f"{machine} has the keys and leases {found}, not {wanted}",
    )
