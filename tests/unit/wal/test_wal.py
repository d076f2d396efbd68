import errno
import os
import stat
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.datadir.stored_state import newest_snapshot
from kvorum.errors import ConfigError, CorruptionError
from kvorum.proto.raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata
from kvorum.wal import (
    Wal,
    WalFailedError,
    WalSnapshot,
    disposal,
    exists,
    read_wal,
    valid_snapshot_entries,
)
from kvorum.wal.pipeline import SegmentPipeline
from kvorum.wal.records import METADATA as METADATA_KIND
from kvorum.wal.segments import list_segments
from kvorum.wal.snapfiles import SnapshotFiles
from tests.support.exhaustion import no_file_above, no_file_left, no_thread_left
from tests.support.programs import run_python
from tests.support.wal.logs import (
    METADATA,
    SEGMENT_BYTES,
    START,
    contents,
    create,
    entries,
    entry,
    frame_offsets,
    reopen,
)

SMALL = 2048


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "wal"


def fill_segments(directory: Path, count: int) -> None:
    """A closed log of `count` segments, a state after each batch, an entry a batch."""
    with create(directory, segment_bytes=SMALL) as wal:
        index = 0
        while len(list_segments(directory)) < count:
            index += 1
            wal.save(HardState(1, 1, index - 1), [entry(index, bytes(300))], must_sync=True)


def test_new_wal_has_only_metadata(directory: Path) -> None:
    create(directory).close()
    found = contents(directory)
    assert found.metadata == METADATA
    assert found.entries == []
    assert found.hard_state == HardState()
    assert found.last_index == 0
    assert found.repaired is None


def test_files_have_etcds_names_sizes_and_modes(directory: Path) -> None:
    with Wal.create(directory, METADATA):
        (segment,) = list_segments(directory)
        assert segment.path.name == "0000000000000000-0000000000000000.wal"
        assert segment.path.stat().st_size == 64_000_000
        assert stat.S_IMODE(segment.path.stat().st_mode) == 0o600
        assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    assert not (directory.parent / "wal.tmp").exists()


def test_close_removes_preallocated_segment(directory: Path) -> None:
    create(directory).close()
    assert [path.suffix for path in directory.iterdir()] == [".wal"]


def test_wal_is_detected_by_its_segments(directory: Path) -> None:
    assert not exists(directory)
    directory.mkdir()
    assert not exists(directory)
    create(directory).close()
    assert exists(directory)


def test_create_rejects_nonempty_directory(directory: Path) -> None:
    create(directory).close()
    with pytest.raises(ConfigError, match="is not empty"):
        create(directory)


def test_create_replaces_leftovers_of_crash(directory: Path) -> None:
    directory.mkdir()
    leftover = directory / "first.tmp"
    leftover.write_bytes(b"half" * 1000)
    create(directory).close()
    assert contents(directory).metadata == METADATA
    assert not leftover.exists()


def test_saved_entries_are_read_back(directory: Path) -> None:
    saved = [*entries(1, 40), Entry(1, 1, 41, b"change"), Entry(0, 2, 42, None), entry(43, b"")]
    with create(directory) as wal:
        wal.save(HardState(1, 2, 3), saved[:10], must_sync=True)
        wal.save(None, saved[10:41], must_sync=True)
        wal.save(HardState(2, 7, 40), saved[41:], must_sync=True)
    found = contents(directory)
    assert found.entries == saved
    assert found.hard_state == HardState(2, 7, 40)
    assert found.last_index == 43


def test_empty_hard_state_is_not_written(directory: Path) -> None:
    with create(directory) as wal:
        wal.save(HardState(3, 4, 0), [], must_sync=True)
        wal.save(HardState(), entries(1, 1), must_sync=True)
        wal.save(HardState(), [], must_sync=False)
    assert contents(directory).hard_state == HardState(3, 4, 0)


def test_reopened_wal_accepts_appends(directory: Path) -> None:
    create(directory).close()
    for index in range(1, 6):
        wal, found = reopen(directory)
        assert found.last_index == index - 1
        wal.save(HardState(1, 1, index - 1), [entry(index)], must_sync=True)
        wal.close()
    assert contents(directory).entries == [entry(index) for index in range(1, 6)]


def test_read_only_works_while_wal_is_open(directory: Path) -> None:
    with create(directory) as wal:
        wal.save(None, entries(1, 3), must_sync=True)
        before = {path: path.read_bytes() for path in directory.glob("*.wal")}
        assert read_wal(directory, START).entries == entries(1, 3)
        assert {path: path.read_bytes() for path in directory.glob("*.wal")} == before


def test_rewritten_entries_truncate_their_successors(directory: Path) -> None:
    """A new leader overwrites entries that were never committed."""
    with create(directory) as wal:
        wal.save(HardState(1, 1, 2), entries(1, 9), must_sync=True)
        wal.save(HardState(2, 1, 2), entries(4, 5, term=2), must_sync=True)
        wal.save(None, entries(6, 6, term=3), must_sync=True)
    found = contents(directory)
    assert found.entries == [
        *entries(1, 3),
        *entries(4, 5, term=2),
        *entries(6, 6, term=3),
    ]


def test_gap_between_entries_is_rejected(directory: Path) -> None:
    with create(directory) as wal:
        wal.save(None, entries(1, 3), must_sync=True)
        wal.save(None, entries(5, 5), must_sync=True)
    with pytest.raises(CorruptionError, match=r"slice bounds out of range.*5 follows 3") as caught:
        contents(directory)
    assert caught.value.offset
    assert str(caught.value.path).endswith(".wal")


def test_commit_index_beyond_last_entry_is_rejected(directory: Path) -> None:
    with create(directory) as wal:
        wal.save(HardState(1, 1, 5), entries(1, 4), must_sync=True)
    with pytest.raises(CorruptionError, match="ends at entry 4, but entries up to 5"):
        contents(directory)


@settings(max_examples=30)
@given(
    st.lists(
        st.tuples(st.integers(0, 4), st.integers(0, 700), st.booleans()), min_size=1, max_size=12
    )
)
def test_random_saves_are_read_back(
    tmp_path_factory: pytest.TempPathFactory, plan: list[tuple[int, int, bool]]
) -> None:
    directory = tmp_path_factory.mktemp("any") / "wal"
    model: list[Entry] = []
    state = HardState()
    with create(directory, segment_bytes=SMALL) as wal:
        for term, (count, size, with_state) in enumerate(plan, 1):
            first = max(1, len(model) - term % 3) if count else 1
            batch = entries(first, first + count - 1, term=term, size=size)
            if with_state:
                state = HardState(term, 1, min(first - 1, state.commit + 1))
            wal.save(state if with_state else None, batch, must_sync=bool(batch))
            if batch:
                model[first - 1 :] = batch
    found = contents(directory)
    assert found.entries == model
    assert found.hard_state == state


# Segments.


def test_full_segment_is_cut(directory: Path) -> None:
    with create(directory, segment_bytes=SMALL) as wal:
        for index in range(1, 31):
            wal.save(HardState(4, 1, index - 1), [entry(index, bytes(200))], must_sync=True)
        segments = list_segments(directory)
    assert len(segments) > 3
    assert [segment.sequence for segment in segments] == list(range(len(segments)))
    assert contents(directory).entries == [entry(index, bytes(200)) for index in range(1, 31)]
    for segment in segments[1:]:
        assert segment.path.name == f"{segment.sequence:016x}-{segment.first_index:016x}.wal"
    for segment in segments[:-1]:
        assert segment.path.stat().st_size >= SMALL


def test_each_segment_can_be_read_without_those_before_it(directory: Path) -> None:
    with create(directory, segment_bytes=SMALL) as wal:
        for index in range(1, 31):
            wal.save(HardState(4, 1, index), [entry(index, bytes(200))], must_sync=True)
            if index == 20:
                wal.save_snapshot(WalSnapshot(20, 1))
    needed = [one for one in list_segments(directory) if one.first_index > 20]
    for segment in list_segments(directory)[: -len(needed) - 1]:
        segment.path.unlink()
    found = contents(directory, WalSnapshot(20, 1))
    assert found.metadata == METADATA
    assert [one.index for one in found.entries] == list(range(21, 31))
    assert found.hard_state == HardState(4, 1, 30)


def test_batch_larger_than_a_segment_is_kept_whole(directory: Path) -> None:
    batch = entries(1, 50, size=500)
    with create(directory, segment_bytes=SMALL) as wal:
        wal.save(HardState(1, 1, 0), batch, must_sync=True)
        wal.save(None, entries(51, 51), must_sync=True)
    assert contents(directory).entries == [*batch, *entries(51, 51)]


def test_crash_before_segment_rename_loses_nothing(directory: Path) -> None:
    with create(directory) as wal:
        wal.save(None, entries(1, 5), must_sync=True)
    (directory / "0.tmp").write_bytes(b"\1" * 3000)
    (directory / "1.tmp").write_bytes(b"\2" * 3000)
    wal, found = reopen(directory, segment_bytes=SMALL)
    assert found.entries == entries(1, 5)
    for index in range(6, 40):
        wal.save(None, [entry(index, bytes(300))], must_sync=True)
    wal.close()
    assert contents(directory).last_index == 39


def test_missing_segment_is_noticed(directory: Path) -> None:
    fill_segments(directory, 4)
    list_segments(directory)[2].path.unlink()
    with pytest.raises(CorruptionError, match="do not increase continuously"):
        contents(directory)
    with pytest.raises(CorruptionError, match="do not increase continuously"):
        valid_snapshot_entries(directory)


def test_log_without_its_first_segment_cannot_be_opened_from_the_start(directory: Path) -> None:
    fill_segments(directory, 3)
    list_segments(directory)[0].path.unlink()
    with pytest.raises(CorruptionError, match="wal: file not found which matches"):
        contents(directory)


@pytest.mark.parametrize("read", [contents, valid_snapshot_entries])
def test_directory_without_segments_is_rejected(directory: Path, read: object) -> None:
    with pytest.raises(CorruptionError, match="wal: file not found"):
        read(directory)


def test_segment_truncated_at_record_boundary_is_detected(
    directory: Path,
) -> None:
    """The next segment begins with the checksum of everything before it."""
    fill_segments(directory, 3)
    path = list_segments(directory)[1].path
    os.truncate(path, frame_offsets(path)[-3])
    with pytest.raises(CorruptionError, match="wal: crc mismatch"):
        contents(directory)


def test_segments_of_another_wal_are_rejected(tmp_path: Path) -> None:
    for name, metadata in (("a", b"\x08\x01\x10\x01"), ("b", b"\x08\x02\x10\x01")):
        with Wal.create(tmp_path / name, metadata, segment_bytes=SMALL, fsync=False) as wal:
            for index in range(1, 12):
                wal.save(None, [entry(index, bytes(300))], must_sync=True)
    stolen = list_segments(tmp_path / "b")[1].path
    stolen.replace(tmp_path / "a" / stolen.name)
    with pytest.raises(CorruptionError, match="wal: crc mismatch"):
        contents(tmp_path / "a")


@pytest.mark.parametrize(
    ("kind", "error"),
    [(METADATA_KIND, "wal: conflicting metadata found"), (9, "unexpected block type 9")],
)
def test_unexpected_record_is_rejected(directory: Path, kind: int, error: str) -> None:
    with create(directory) as wal:
        wal._append([wal._encoder.record(kind, b"\x08\x63")], sync=True)
    with pytest.raises(CorruptionError, match=error):
        contents(directory)


# Snapshots.


def test_wal_opens_at_snapshot(directory: Path) -> None:
    snapshot = WalSnapshot(5, 1, ConfState([1, 2], [3]))
    with create(directory) as wal:
        wal.save(HardState(1, 1, 6), entries(1, 8), must_sync=True)
        wal.save_snapshot(snapshot)
    found = contents(directory, snapshot)
    assert found.start == snapshot
    assert found.entries == entries(6, 8)
    assert valid_snapshot_entries(directory) == [START, snapshot]


def test_entries_may_all_lie_before_the_snapshot(directory: Path) -> None:
    """A member that was sent a snapshot has a log that ends before it."""
    with create(directory) as wal:
        wal.save(HardState(1, 1, 3), entries(1, 3), must_sync=True)
        wal.save_snapshot(WalSnapshot(100, 2))
        wal.save(HardState(2, 1, 100), [], must_sync=True)
    found = contents(directory, WalSnapshot(100, 2))
    assert found.entries == []
    assert found.last_index == 100


def test_unknown_snapshot_is_rejected(directory: Path) -> None:
    with create(directory) as wal:
        wal.save(HardState(1, 1, 5), entries(1, 8), must_sync=True)
        wal.save_snapshot(WalSnapshot(5, 1))
    with pytest.raises(CorruptionError, match="wal: snapshot not found"):
        contents(directory, WalSnapshot(6, 1))
    with pytest.raises(CorruptionError, match="wal: snapshot mismatch"):
        contents(directory, WalSnapshot(5, 2))


def test_snapshots_above_the_commit_index_are_not_valid(directory: Path) -> None:
    with create(directory) as wal:
        wal.save(HardState(1, 1, 4), entries(1, 8), must_sync=True)
        for index in (3, 4, 5):
            wal.save_snapshot(WalSnapshot(index, 1))
    assert [one.index for one in valid_snapshot_entries(directory)] == [0, 3, 4]


def test_valid_snapshots_reads_only_needed_segments(directory: Path) -> None:
    with create(directory, segment_bytes=SMALL) as wal:
        for index in range(1, 41):
            wal.save(HardState(1, 1, index), [entry(index, bytes(200))], must_sync=True)
            if index % 10 == 0:
                wal.save_snapshot(WalSnapshot(index, 1))
    first = list_segments(directory)[0].path
    first.write_bytes(b"\xff" * first.stat().st_size)
    with pytest.raises(CorruptionError):
        valid_snapshot_entries(directory)
    found = valid_snapshot_entries(directory, from_index=20)
    assert {20, 30, 40} <= {one.index for one in found}


# Locks and purge.


def test_second_open_is_rejected(directory: Path) -> None:
    with create(directory) as wal, pytest.raises(ConfigError, match="in use by another process"):
        reopen(directory)
    assert wal.directory == directory
    assert contents(directory).entries == []


def test_open_from_another_process_is_rejected(directory: Path) -> None:
    program = "import pathlib, sys; from kvorum.wal import Wal, WalSnapshot\n"
    program += "Wal.open(pathlib.Path(sys.argv[1]), WalSnapshot())"
    with create(directory):
        error = run_python("-c", program, str(directory)).stderr.splitlines()[-1]
    assert "ConfigError: " in error
    assert "in use by another process" in error
    assert str(directory) in error


def test_purge_removes_only_released_segments(directory: Path) -> None:
    with create(directory, segment_bytes=SMALL) as wal:
        for index in range(1, 61):
            wal.save(HardState(1, 1, index), [entry(index, bytes(300))], must_sync=True)
        wal.save_snapshot(WalSnapshot(50, 1))
        before = list_segments(directory)
        assert wal.purge(2) == []
        wal.release_to(50)
        removed = wal.purge(2)
        left = list_segments(directory)
        assert len(removed) > 3
        assert [one.path for one in before] == [*removed, *(one.path for one in left)]
        assert len(left) >= 2
        assert left[0].first_index < 50
        wal.save(HardState(1, 1, 60), entries(61, 61), must_sync=True)
    found = contents(directory, WalSnapshot(50, 1))
    assert [one.index for one in found.entries] == list(range(51, 62))


def test_newest_segments_are_not_purged(directory: Path) -> None:
    with create(directory, segment_bytes=SMALL) as wal:
        for index in range(1, 61):
            wal.save(HardState(1, 1, index), [entry(index, bytes(300))], must_sync=True)
        wal.release_to(60)
        before = list_segments(directory)
        assert wal.purge(0) == []  # no limit
        assert list_segments(directory) == before
        wal.purge(5)
        assert list_segments(directory) == before[-5:]


# Failure.


def test_failed_write_poisons_wal(directory: Path) -> None:
    wal = create(directory)
    wal.save(HardState(1, 1, 0), entries(1, 3), must_sync=True)
    with no_file_above(SEGMENT_BYTES), pytest.raises(WalFailedError, match="start the member"):
        wal.save(None, [entry(4, bytes(2 * SEGMENT_BYTES))], must_sync=True)
    # There is room again, but what the file holds now is not known.
    with pytest.raises(WalFailedError):
        wal.save(None, entries(4, 4), must_sync=True)
    with pytest.raises(WalFailedError):
        wal.save_snapshot(WalSnapshot(1, 1))
    wal.close()
    assert contents(directory).entries == entries(1, 3)


def test_failed_fsync_is_not_retried(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel may have dropped the dirty pages: a second fsync would succeed, and lie."""
    wal = Wal.create(directory, METADATA, segment_bytes=SEGMENT_BYTES)

    def broken(_fd: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", broken)
        with pytest.raises(WalFailedError, match="Input/output error"):
            wal.save(None, entries(1, 1), must_sync=True)
    with pytest.raises(WalFailedError, match="Input/output error"):
        wal.save(None, entries(1, 1), must_sync=True)
    wal.close()


def test_failed_preallocation_is_retried_on_demand(
    directory: Path,
) -> None:
    directory.mkdir()
    (directory / "0.tmp").mkdir()  # in the way
    pipeline = SegmentPipeline(directory, SMALL)
    pipeline.start()
    fd, path = pipeline.take()
    assert path.read_bytes() == bytes(SMALL)
    os.close(fd)
    pipeline.close()


def test_must_sync_controls_fsync(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wal = Wal.create(directory, METADATA, segment_bytes=SEGMENT_BYTES)
    flush = Mock(wraps=os.fdatasync)
    monkeypatch.setattr(os, "fdatasync", flush)
    wal.save(HardState(1, 1, 0), entries(1, 1), must_sync=True)
    assert flush.call_count == 1
    wal.save(HardState(1, 1, 1), [], must_sync=False)
    assert flush.call_count == 1
    wal.save_snapshot(WalSnapshot(1, 1))
    assert flush.call_count == 2
    wal.close()
    assert flush.call_count == 3


def test_close_is_idempotent(directory: Path) -> None:
    wal = create(directory)
    wal.close()
    wal.close()
    assert contents(directory).metadata == METADATA


def write_segments(wal: Wal) -> None:
    for index in range(1, 61):
        wal.save(HardState(1, 1, index), [entry(index, bytes(300))], must_sync=False)
    wal.save_snapshot(WalSnapshot(50, 1))
    wal.release_to(50)


def make_unreadable(path: Path) -> None:
    path.unlink()
    path.symlink_to(path)  # root ignores a file's mode


def test_purge_warns_and_stops_at_unreadable_segment(directory: Path, caplog) -> None:
    with create(directory, segment_bytes=SMALL) as wal:
        write_segments(wal)
        first, second, *_ = list_segments(directory)
        make_unreadable(second.path)
        assert wal.purge(1) == [first.path]
    assert str(second.path) in caplog.text


def test_start_after_unrecorded_snapshot_needs_no_old_segment(directory: Path) -> None:
    with create(directory, segment_bytes=SMALL) as wal:
        write_segments(wal)
        for index in (61, 62):
            wal.save(HardState(1, 1, index), [entry(index, bytes(SMALL))], must_sync=False)
    snapshots = SnapshotFiles(directory.parent, fsync=False)
    for index in (1, 50, 62):
        snapshots.save(Snapshot(b"data", SnapshotMetadata(ConfState(), index, 1)))
    make_unreadable(list_segments(directory)[0].path)
    assert newest_snapshot(directory, snapshots).metadata.index == 50


def test_cut_avoids_undeletable_leftovers(directory: Path) -> None:
    for name in ("0.tmp", "1.tmp"):
        (directory / name).mkdir(parents=True)
    with create(directory, segment_bytes=SMALL) as wal:
        write_segments(wal)
    assert len(list_segments(directory)) > 3


def test_cut_and_purge_work_at_thread_limit(directory: Path, monkeypatch) -> None:
    monkeypatch.setattr(disposal, "STEP_BYTES", SMALL // 2)
    with create(directory, segment_bytes=SMALL) as wal, no_thread_left():
        write_segments(wal)
        assert wal.purge(1)


def test_cut_without_descriptors_advises_to_raise_their_limit(directory: Path) -> None:
    with (
        create(directory, segment_bytes=SMALL) as wal,
        pytest.raises(WalFailedError, match="; raise the limit on open files, then restart"),
        no_file_left(),
    ):
        write_segments(wal)
