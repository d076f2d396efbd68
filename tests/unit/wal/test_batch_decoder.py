"""Batch decoding agrees with record-by-record decoding, also on corruption."""

import dataclasses
from pathlib import Path
from random import Random

import pytest

from kvorum.errors import CorruptionError
from kvorum.proto.raftpb import Entry, HardState
from kvorum.wal import Wal, WalSnapshot
from kvorum.wal.batch_decoder import RUN_BYTES, Run
from kvorum.wal.reader import ContentsCollector, read_segments
from kvorum.wal.segments import list_segments
from tests.support.rounds import slow
from tests.support.seeds import SEED


def write_log(directory: Path, random: Random, batches: int) -> list[WalSnapshot]:
    """Batches of all sizes, new leaders that replace entries, snapshots. Returns the starts."""
    starts, index, term = [WalSnapshot()], 0, 126
    with Wal.create(directory, b"m", segment_bytes=8 * RUN_BYTES, fsync=False) as wal:
        for number in range(1, batches):
            data: list[bytes | None] = [
                random.randbytes(random.randrange(900)) for _ in range(random.choice([1, 1, 30]))
            ]
            if number % 70 == 0:
                index, term = index - random.randrange(3), term + 1
                data[0] = random.choice([None, b"x"])
            entries = [Entry(0, term, index + 1 + n, one) for n, one in enumerate(data)]
            state = HardState(term, 1, index) if random.random() < 0.8 else None
            wal.save(state, entries, must_sync=True)
            index += len(entries)
            if number % 90 == 0:
                starts.append(WalSnapshot(index - 5, term))
                wal.save_snapshot(starts[-1])
    return starts


def read(directory: Path, start: WalSnapshot, runs: list[bool] | None) -> tuple[object, int]:
    """What the log says, and how far it is known to be flushed."""
    collector = ContentsCollector(start)

    def take_run(run: Run) -> bool:
        if runs is None:
            return False
        runs.append(collector.take_run(run))
        return runs[-1]

    try:
        end = read_segments(list_segments(directory), collector.take, take_run)
    except CorruptionError as error:
        return str(error), 0
    reported = collector.contents, collector.state, collector.written_index
    return (reported, dataclasses.replace(end, flushed=0)), end.flushed


@pytest.mark.slow
@pytest.mark.parametrize("offset", [0, *slow(1, 2, 3, 4)])
def test_batch_decoding_matches_record_decoding(tmp_path: Path, offset: int) -> None:
    for start in write_log(tmp_path / "wal", Random(SEED + offset), 400):
        runs: list[bool] = []
        found, flushed = read(tmp_path / "wal", start, runs)
        wanted, surely_flushed = read(tmp_path / "wal", start, None)
        assert not isinstance(wanted, str)
        assert found == wanted
        assert surely_flushed - RUN_BYTES <= flushed <= surely_flushed
        assert sum(runs) > 8


@pytest.mark.slow
def test_batch_corruption_error_matches_record_error(tmp_path: Path) -> None:
    directory, random = tmp_path / "wal", Random(SEED)
    write_log(directory, random, 60)
    path = list_segments(directory)[0].path
    good, refused = path.read_bytes(), 0
    head = good.index(b"\x08\x02\x10", RUN_BYTES * 3 // 2) - 8
    for bit in range(head * 8, (head + 32) * 8):  # length, type, checksum, and an entry's numbers
        damaged = bytearray(good)
        damaged[bit // 8] ^= 1 << bit % 8
        path.write_bytes(damaged)
        wanted = read(directory, WalSnapshot(), None)[0]
        assert read(directory, WalSnapshot(), [])[0] == wanted, bit
        refused += isinstance(wanted, str)
    assert refused > 240
