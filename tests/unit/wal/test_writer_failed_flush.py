"""What a flush that failed has left out is written by the next start.

The kernel takes the pages for written after such a failure: whoever reads them gets them from its
memory, and a second flush does nothing. Only power loss shows what is on the disk.
"""

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.proto.raftpb import HardState
from kvorum.wal import Wal, WalSnapshot
from kvorum.wal.segments import list_segments
from tests.support.wal.logs import METADATA, SEGMENT_BYTES, START, contents, create, entries
from tests.unit.disk_writes import Writes

Save = tuple[int, int, bool]
"""How many entries, of which size, and whether a state follows them."""


@settings(max_examples=50)
@given(st.lists(st.tuples(st.integers(0, 4), st.integers(0, 900), st.booleans()), max_size=12))
def test_open_makes_entries_of_failed_flush_durable(
    tmp_path_factory: pytest.TempPathFactory, plan: list[Save]
) -> None:
    directory = tmp_path_factory.mktemp("failed") / "wal"
    index = 0
    with create(directory) as wal:
        (segment,) = list_segments(directory)
        flushed = on_disk = segment.path.read_bytes()
        for count, size, has_state in plan:
            state = HardState(1, 1, index) if has_state and index else None
            wal.save(state, entries(index + 1, index + count, size=size), must_sync=count > 0)
            index += count
            if index and not (count or has_state):
                wal.save_snapshot(WalSnapshot(index, 1))
            if count or not has_state:  # this flush is the one that fails, if none follows
                on_disk, flushed = flushed, segment.path.read_bytes()
    with Writes(segment.path) as writes:
        wal, found = Wal.open(directory, START, segment_bytes=SEGMENT_BYTES)
        wal.close()
    assert found.last_index == index
    segment.path.write_bytes(writes.applied_to(on_disk))
    after = contents(directory)
    assert after.metadata == METADATA
    assert (after.entries, after.hard_state) == (found.entries, found.hard_state)
    assert after.repaired is None


def test_open_rewrites_only_last_batch(tmp_path: Path) -> None:
    directory = tmp_path / "wal"
    with create(directory) as wal:
        for index in range(1, 101):
            wal.save(HardState(1, 1, index - 1), entries(index, index, size=400), must_sync=True)
    (segment,) = list_segments(directory)
    with Writes(segment.path) as writes:
        Wal.open(directory, START, segment_bytes=SEGMENT_BYTES)[0].close()
    assert 400 < sum(len(data) for _, data in writes.written) < 1000
