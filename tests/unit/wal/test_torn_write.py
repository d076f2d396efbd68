"""A torn tail is truncated; corruption anywhere else stops the start."""

import os
from pathlib import Path
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.errors import CorruptionError
from kvorum.proto.raftpb import Entry, HardState
from kvorum.wal import read_wal
from kvorum.wal.segments import list_segments
from kvorum.wal.torn_write import SECTOR_BYTES
from tests.support.rounds import slow
from tests.support.seeds import SEED
from tests.support.wal.logs import (
    SEGMENT_BYTES,
    START,
    Batch,
    contents,
    create,
    entries,
    entry,
    frame_offsets,
    make_log,
    reopen,
)

BATCHES: list[Batch] = [
    (entries(1, 3), HardState(1, 1, 0)),
    (entries(4, 6, size=100), HardState(1, 1, 3)),
    (entries(7, 9, size=300), HardState(1, 1, 6)),
]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """The only segment of a log of `BATCHES`."""
    return make_log(tmp_path / "wal", BATCHES)


@pytest.mark.parametrize("step", [7, *slow(1)])
def test_wal_truncated_at_any_byte_opens_without_torn_records(path: Path, step: int) -> None:
    whole, offsets = path.read_bytes(), frame_offsets(path)
    for length in range(offsets[-6], offsets[-1], step):
        path.write_bytes(whole[:length])
        found = contents(path.parent)
        kept = sum(offset <= length for offset in offsets) - 1
        # Three frames begin the file: checksum, metadata, snapshot.
        states = sum(n <= kept - 3 for n in (4, 8, 12))
        assert found.last_index == kept - 3 - states
        is_torn = length not in offsets
        assert (found.repaired is not None) == is_torn
        if found.repaired is not None:
            assert found.repaired.read_bytes() == whole[:length]
            assert found.repaired.name == path.name + ".broken"


def test_repaired_wal_accepts_appends(path: Path) -> None:
    os.truncate(path, frame_offsets(path)[-1] - 3)
    wal, found = reopen(path.parent)
    assert found.repaired is not None
    assert found.last_index == 9
    assert found.hard_state == HardState(1, 1, 3)
    wal.save(HardState(2, 1, 6), entries(10, 12, term=2), must_sync=True)
    wal.close()
    found = contents(path.parent)
    assert found.repaired is None
    assert found.last_index == 12
    assert path.stat().st_size == SEGMENT_BYTES


def test_reader_does_not_repair(path: Path) -> None:
    os.truncate(path, frame_offsets(path)[-1] - 3)
    before = path.read_bytes()
    assert read_wal(path.parent, START).last_index == 9
    assert path.read_bytes() == before


def test_torn_segment_before_the_last_is_corruption(tmp_path: Path) -> None:
    with create(tmp_path / "wal", segment_bytes=2048) as wal:
        for index in range(1, 31):
            wal.save(None, [entry(index, bytes(range(200)))], must_sync=True)
    path = list_segments(tmp_path / "wal")[1].path
    os.truncate(path, frame_offsets(path)[-1] - 3)
    with pytest.raises(CorruptionError, match="unexpected EOF"):
        contents(tmp_path / "wal")


def test_unwritten_sectors_are_a_torn_write(tmp_path: Path) -> None:
    """The last batch, less any one of its sectors."""
    big = [*BATCHES, (entries(10, 14, size=1500), HardState(1, 1, 9))]
    path = make_log(tmp_path / "wal", big)
    whole, offsets = path.read_bytes(), frame_offsets(path)
    first, last = offsets[-7], offsets[-1]
    for sector in range(first // SECTOR_BYTES + 1, last // SECTOR_BYTES):
        damaged = bytearray(whole)
        damaged[sector * SECTOR_BYTES : (sector + 1) * SECTOR_BYTES] = bytes(SECTOR_BYTES)
        path.write_bytes(damaged)
        found = contents(tmp_path / "wal")
        assert 9 <= found.last_index < 14
        assert found.repaired.read_bytes() == damaged


class Disk:
    """The last segment as it was flushed last, and what was written since."""

    def __init__(self, directory: Path) -> None:
        self._path = list_segments(directory)[-1].path
        self.flushed = self.written = self._path.read_bytes()

    def note_write(self, *, flushed: bool) -> None:
        self.written = self._path.read_bytes()
        if flushed:
            self.flushed = self.written

    def lose_power(self, rng: Random) -> None:
        """Of the sectors that were not flushed, any may have been written all the same."""
        size = max(len(self.flushed), len(self.written))
        old, new = self.flushed.ljust(size, b"\0"), self.written.ljust(size, b"\0")
        image = bytearray()
        for place in range(0, size, SECTOR_BYTES):
            source = old if rng.random() < 0.5 else new
            image += source[place : place + SECTOR_BYTES]
        self._path.write_bytes(image)


@pytest.mark.slow
@settings(max_examples=150)
@given(
    plan=st.lists(
        st.tuples(st.integers(0, 5), st.integers(0, 1200), st.booleans(), st.booleans()),
        min_size=1,
        max_size=8,
    ),
    seed=st.integers(0, 2**32),
)
def test_power_loss_keeps_flushed_entries(
    tmp_path_factory: pytest.TempPathFactory,
    plan: list[tuple[int, int, bool, bool]],
    seed: int,
) -> None:
    """Batches of any shape; the last is in flight when the power fails."""
    directory = tmp_path_factory.mktemp("power") / "wal"
    rng = Random(seed)
    model: list[Entry] = []
    flushed_count = 0
    with create(directory) as wal:
        disk = Disk(directory)
        for number, (count, size, zeros, with_state) in enumerate(plan):
            is_last = number == len(plan) - 1
            payload = bytes(size) if zeros else rng.randbytes(size)
            batch = [entry(len(model) + 1 + n, payload) for n in range(count)]
            state = HardState(1, 1, len(model)) if with_state else None
            wal.save(state, batch, must_sync=bool(batch))
            model += batch
            disk.note_write(flushed=bool(batch) and not is_last)
            if batch and not is_last:
                flushed_count = len(model)
    disk.lose_power(rng)
    found = contents(directory)
    assert found.last_index >= flushed_count
    assert found.entries == model[: found.last_index]
    wal, _ = reopen(directory)
    wal.save(HardState(2, 1, found.last_index), [entry(found.last_index + 1)], must_sync=True)
    wal.close()
    assert contents(directory).last_index == found.last_index + 1


# Damage.


def refusal(directory: Path) -> CorruptionError | None:
    """The error that keeps a log from being opened."""
    try:
        contents(directory)
    except CorruptionError as error:
        return error
    return None


def entries_of(batches: list[Batch]) -> list[Entry]:
    return [one for batch, _ in batches for one in batch]


@pytest.mark.slow
def test_no_flipped_bit_loses_an_entry_in_the_middle(path: Path) -> None:
    """Each byte of all but the last batch, one bit of it: a refusal, with file and offset."""
    whole, offsets = path.read_bytes(), frame_offsets(path)
    rng = Random(SEED)
    for place in range(offsets[-5]):
        damaged = bytearray(whole)
        damaged[place] ^= 1 << rng.randrange(8)
        path.write_bytes(damaged)
        error = refusal(path.parent)
        if error is None:  # it was in the padding of a frame, which means nothing
            assert contents(path.parent).entries == entries_of(BATCHES)
        else:
            assert str(path.parent) in str(error)
            assert error.advice


@pytest.mark.parametrize("bit", [*range(0, 64, 9), *slow(*(n for n in range(64) if n % 9))])
def test_no_flipped_bit_of_a_length_field_passes_for_a_torn_write(path: Path, bit: int) -> None:
    for offset in frame_offsets(path)[:-1]:
        damaged = bytearray(path.read_bytes())
        damaged[offset + bit // 8] ^= 1 << bit % 8
        other = path.parent.with_name("other")
        other.mkdir(exist_ok=True)
        (other / path.name).write_bytes(damaged)
        assert refusal(other) is not None


def test_corrupt_record_with_zeros_is_not_a_torn_write(tmp_path: Path) -> None:
    """Stock etcd would cut the log here, and lose what follows."""
    zeros = [
        (entries(1, 2), HardState(1, 1, 0)),
        ([entry(3, b"x" + bytes(3000))], HardState(1, 1, 2)),
        (entries(4, 5), HardState(1, 1, 3)),
    ]
    path = make_log(tmp_path / "wal", zeros)
    damaged = bytearray(path.read_bytes())
    damaged[damaged.index(b"x" + bytes(100))] ^= 1
    path.write_bytes(damaged)
    with pytest.raises(CorruptionError, match="wal: crc mismatch, and acknowledged records follow"):
        contents(tmp_path / "wal")


def test_zeroed_middle_sectors_are_not_the_end(tmp_path: Path) -> None:
    batches: list[Batch] = [(entries(n, n, size=700), HardState(1, 1, n - 1)) for n in range(1, 12)]
    path = make_log(tmp_path / "wal", batches)
    whole, offsets = path.read_bytes(), frame_offsets(path)
    refused = 0
    for sector in range(1, offsets[-5] // SECTOR_BYTES):
        damaged = bytearray(whole)
        damaged[sector * SECTOR_BYTES : (sector + 1) * SECTOR_BYTES] = bytes(SECTOR_BYTES)
        path.write_bytes(damaged)
        with pytest.raises(CorruptionError):
            contents(tmp_path / "wal")
        refused += 1
    assert refused > 10


def test_value_resembling_wal_does_not_block_repair(
    tmp_path: Path,
) -> None:
    decoy = make_log(tmp_path / "decoy", BATCHES).read_bytes()[:2000]
    for shift in range(8):
        directory = tmp_path / f"wal{shift}"
        payload = b"." * (400 + shift) + decoy
        path = make_log(
            directory,
            [(entries(1, 3), HardState(1, 1, 0)), ([entry(4, payload)], HardState(1, 1, 3))],
        )
        offset = frame_offsets(path)[-3]
        damaged = bytearray(path.read_bytes())
        sector_end = (offset // SECTOR_BYTES + 1) * SECTOR_BYTES
        damaged[offset:sector_end] = bytes(sector_end - offset)
        path.write_bytes(damaged)
        assert contents(directory).last_index == 3


def test_corrupt_length_field_allocates_no_huge_buffer(path: Path) -> None:
    damaged = bytearray(path.read_bytes())
    offset = frame_offsets(path)[4]
    damaged[offset : offset + 8] = b"\xf8" + b"\xff" * 5 + b"\x7f\x00"
    path.write_bytes(damaged)
    with pytest.raises(CorruptionError, match="a length field says"):
        contents(path.parent)


def test_empty_segment_is_corruption(path: Path) -> None:
    for content in (b"", bytes(4096)):
        path.write_bytes(content)
        with pytest.raises(CorruptionError, match="the segment has no records"):
            contents(path.parent)


def test_segment_without_crc_record_is_corruption(path: Path) -> None:
    path.write_bytes(path.read_bytes()[16:])
    with pytest.raises(CorruptionError, match="does not start with a CRC record"):
        contents(path.parent)


@settings(max_examples=100)
@given(st.binary(max_size=300), st.integers(0, 400))
def test_garbage_raises_only_corruption_error(
    tmp_path_factory: pytest.TempPathFactory, garbage: bytes, place: int
) -> None:
    directory = tmp_path_factory.mktemp("garbage") / "wal"
    path = make_log(directory, BATCHES[:1])
    damaged = bytearray(path.read_bytes())
    damaged[place : place + len(garbage)] = garbage
    path.write_bytes(damaged)
    error = refusal(directory)
    assert error is None or error.reason
