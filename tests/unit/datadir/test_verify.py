from collections.abc import Callable
from pathlib import Path

import pytest

from kvorum.cluster.bootstrap import bootstrap
from kvorum.cluster.member import Member
from kvorum.datadir.restore import restore, write_snapshot, write_wal
from kvorum.datadir.verify import verify_data_dir
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG
from kvorum.proto.raftpb import Entry, EntryType, HardState
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import CONSISTENT_INDEX, META, encode_u64
from kvorum.wal import Wal, WalSnapshot
from kvorum.wal.segments import open_locked
from tests.support.datadir.files import options

SEGMENT = f"member/wal/{0:016x}-{0:016x}.wal"
SNAP = f"member/snap/{1:016x}-{1:016x}.snap"


@pytest.fixture
def data_dir(snapshot: Path, tmp_path: Path) -> Path:
    """A sound member, as a restore makes one."""
    restore(options(snapshot, tmp_path / "data"), NO_LOG)
    return tmp_path / "data"


def set_applied(data_dir: Path, index: int) -> None:
    with Backend.open(data_dir / "member/snap/db") as backend:
        backend.put(META, CONSISTENT_INDEX, encode_u64(index))


def flip(path: Path, at: int) -> None:
    content = bytearray(path.read_bytes())
    content[at] ^= 0x55
    path.write_bytes(content)


def renamed_snap(data_dir: Path) -> None:
    (data_dir / SNAP).rename(data_dir / SNAP.replace("1.snap", "0.snap"))


def damaged_database(data_dir: Path) -> None:
    path = data_dir / "member/snap/db"
    content = bytearray(path.read_bytes())
    for page in range(2, len(content) // 4096):
        content[page * 4096 + 10] ^= 0x55
    path.write_bytes(content)


def database_ahead(data_dir: Path) -> None:
    set_applied(data_dir, 2)


def database_behind(data_dir: Path) -> None:
    set_applied(data_dir, 0)


def replace_log(data_dir: Path, fill: Callable[[Wal], None]) -> None:
    (data_dir / SEGMENT).unlink()
    with Wal.create(data_dir / "member/wal", b"\x08\x05\x10\x06") as wal:
        fill(wal)


def foreign_log(data_dir: Path) -> None:
    """The log of another member of another cluster, that knows the same snapshot."""
    other = Member(id=5, peer_urls=("http://other:1",), name="other")
    founded = bootstrap({"other": ["http://other:1"]}, "x")
    (data_dir / SEGMENT).unlink()
    spare = data_dir.parent / "spare"
    spare.mkdir()
    write_wal(data_dir / "member/wal", founded, other, write_snapshot(spare, founded))


def commit_beyond_the_end(data_dir: Path) -> None:
    replace_log(
        data_dir,
        lambda wal: wal.save(
            HardState(term=1, commit=9), [Entry(EntryType.NORMAL, 1, 1, b"")], must_sync=True
        ),
    )


def snapshot_beyond_the_commit(data_dir: Path) -> None:
    def fill(wal: Wal) -> None:
        wal.save(HardState(term=1, commit=0), [Entry(EntryType.NORMAL, 1, 1, b"")], must_sync=True)
        wal.save_snapshot(WalSnapshot(1, 1))

    replace_log(data_dir, fill)


CASES: list[tuple[Callable[[Path], None], str]] = [
    (lambda data_dir: (data_dir / SEGMENT).unlink(), "member/wal: wal: file not found"),
    (lambda data_dir: flip(data_dir / SEGMENT, 100), f"{SEGMENT}: at offset 80: wal: crc mismatch"),
    (lambda data_dir: flip(data_dir / SNAP, 100), f"{SNAP}: snap: crc mismatch"),
    (renamed_snap, "it holds the snapshot of term 1, index 1"),
    (damaged_database, "member/snap/db: "),
    (database_ahead, "it has applied the WAL up to index 2, but the WAL ends at 1"),
    (
        database_behind,
        "it has applied the WAL up to index 0 only, but there is a snapshot at index 1",
    ),
    (foreign_log, "the WAL belongs to member 5, which is not a member"),
    (commit_beyond_the_end, "entries up to 9 are known to be committed, but the WAL ends at 1"),
    (snapshot_beyond_the_commit, "only entries up to 0 are known to be committed"),
]


def test_verify_finds_no_problem_in_valid_member(data_dir: Path) -> None:
    assert verify_data_dir(data_dir) == []
    (data_dir / SNAP).unlink()  # not needed while the log begins at the beginning
    assert verify_data_dir(data_dir) == []


@pytest.mark.parametrize(("spoil", "problem"), CASES)
def test_verify_names_file_of_problem(
    spoil: Callable[[Path], None], problem: str, data_dir: Path
) -> None:
    spoil(data_dir)
    found = verify_data_dir(data_dir)
    assert any(problem in one for one in found), found
    assert all(one.startswith(str(data_dir)) for one in found)


def test_verify_modifies_nothing(data_dir: Path) -> None:
    before = {path: path.read_bytes() for path in data_dir.rglob("*") if path.is_file()}
    verify_data_dir(data_dir)
    assert {path: path.read_bytes() for path in data_dir.rglob("*") if path.is_file()} == before


def test_running_member_is_rejected(data_dir: Path) -> None:
    with (
        Backend.open(data_dir / "member/snap/db"),
        pytest.raises(ConfigError, match="db is in use by a running member"),
    ):
        verify_data_dir(data_dir)
    with (
        open(open_locked(data_dir / SEGMENT), "rb"),
        pytest.raises(ConfigError, match="wal is in use by a running member"),
    ):
        verify_data_dir(data_dir)
    assert verify_data_dir(data_dir) == []


@pytest.mark.parametrize("name", [SEGMENT, SNAP])
def test_verify_unreadable_file_is_not_corruption(name: str, data_dir: Path) -> None:
    (data_dir / name).unlink()
    (data_dir / name).symlink_to(data_dir / name)  # unlike a permission, this stops root too
    with pytest.raises(ConfigError, match="cannot be read: Too many levels"):
        verify_data_dir(data_dir)


def test_verify_without_the_wal_dir_flag_names_the_flag(data_dir: Path, tmp_path: Path) -> None:
    wal_dir = (data_dir / "member/wal").rename(tmp_path / "wal")
    with pytest.raises(ConfigError, match="--wal-dir"):
        verify_data_dir(data_dir)
    assert verify_data_dir(data_dir, wal_dir) == []
