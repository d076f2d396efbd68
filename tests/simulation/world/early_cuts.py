"""Ends WAL segments at the records that are too rare to fill one by chance: snapshots and votes."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from kvorum.wal import Wal, WalSnapshot
from tests.simulation.situations import situation
from tests.simulation.world.kernel import Kernel
from tests.simulation.world.seams import Patches

CUT_AT_SNAPSHOT = situation("a WAL segment ends with the record of a leader's snapshot")


def install(patches: Patches, kernel: Kernel) -> None:
    rng, save, save_snapshot = kernel.rng("early cuts"), Wal.save, Wal.save_snapshot

    @contextmanager
    def nearly_full(wal: Wal, chance: float) -> Iterator[None]:
        size = wal._segment_bytes
        if rng.random() < chance:
            wal._segment_bytes = wal._offset + 1
        try:
            yield
        finally:
            wal._segment_bytes = size

    def cutting_save(wal: Wal, state: Any, entries: Sequence[Any], *, must_sync: bool) -> None:
        with nearly_full(wal, 0.1 if must_sync and not entries else 0):
            save(wal, state, entries, must_sync=must_sync)

    def cutting_save_snapshot(wal: Wal, snapshot: WalSnapshot) -> None:
        is_leaders, segment = snapshot.index > wal._written_index, wal._fd
        with nearly_full(wal, 0.4 if is_leaders else 0.03):
            save_snapshot(wal, snapshot)
        if is_leaders and wal._fd != segment:
            kernel.reach(CUT_AT_SNAPSHOT)

    patches.set(Wal, "save", cutting_save)
    patches.set(Wal, "save_snapshot", cutting_save_snapshot)
