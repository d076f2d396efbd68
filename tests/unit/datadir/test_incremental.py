from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.datadir.hashkv import hash_at
from kvorum.datadir.incremental import (
    KEY_KIND,
    LEASE_KIND,
    PointInTimeView,
    encode,
    encode_time,
    read_changes,
    revision_at,
)
from kvorum.errors import ConfigError, CorruptionError
from kvorum.mvcc.revision import NEVER_COMPACTED, row_key
from kvorum.mvcc.version_compat import V3_6
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import LEASE, lease_key
from kvorum.storage.files import open_database
from tests.support.datadir.files import make_snapshot
from tests.support.mvcc.leases import LeaseBook
from tests.support.mvcc.stores import Client

STEPS = st.lists(st.tuples(st.booleans(), st.integers(0, 4)), max_size=30)


def row(main: int, value: bytes = b"\x0a\x01k") -> bytes:
    return encode(KEY_KIND, row_key(main), value)


@settings(max_examples=25)
@given(before=STEPS, after=STEPS)
def test_changes_roll_database_forward_to_any_revision(
    before: list[tuple[bool, int]],
    after: list[tuple[bool, int]],
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    directory = tmp_path_factory.mktemp("changes")
    reported: dict[int, int] = {}
    with Backend.open(directory / "db", fsync=False) as backend:
        client = Client(backend, V3_6, LeaseBook())
        for steps in (before, after):
            for puts, n in steps:
                if puts:
                    client.put(b"k%d" % n, b"v")
                else:
                    client.delete(b"k%d" % n)
            if steps is before:
                backend.commit()
                make_snapshot(directory / "db", directory / "snapshot")
        for revision in range(1, client.store.revision + 1):
            reported[revision] = client.store.hash_kv(revision)[0]
    with open_database(directory / "db") as whole:
        rows = [row for part in whole.rows(b"key") for row in part]
    changes = directory / "changes"
    changes.write_bytes(b"".join(encode(KEY_KIND, *one) for one in rows))
    for revision, expected in reported.items():
        with PointInTimeView(open_database(directory / "snapshot"), changes, revision) as copy:
            assert hash_at(copy, revision, NEVER_COMPACTED) == expected


def test_changes_add_leases_beside_existing_ones(database: Path, tmp_path: Path) -> None:
    changes = tmp_path / "changes"
    changes.write_bytes(encode(LEASE_KIND, lease_key(5), b"five") + row(1000))
    with PointInTimeView(open_database(database), changes, 1000) as copy:
        (rows,) = copy.rows(LEASE.name)
    assert [key for key, _ in rows] == [lease_key(5), lease_key(7)]


def test_revision_beyond_changes_is_rejected(database: Path, tmp_path: Path) -> None:
    changes = tmp_path / "changes"
    changes.write_bytes(row(1000))
    with (
        open_database(database) as source,
        pytest.raises(ConfigError, match="1001 is not in the backup, which ends at 1000"),
    ):
        PointInTimeView(source, changes, 1001)


def test_time_maps_to_last_revision_before_it(tmp_path: Path) -> None:
    changes = tmp_path / "changes"
    changes.write_bytes(encode_time(100) + row(5) + row(6) + encode_time(200) + row(7))
    assert [revision_at(changes, moment) for moment in (99, 100, 199, 200)] == [0, 6, 6, 7]


@pytest.mark.parametrize("kept", [3, 10, -1])
def test_truncated_file_is_rejected(kept: int, tmp_path: Path) -> None:
    changes = tmp_path / "changes"
    changes.write_bytes(row(5)[:kept])
    with pytest.raises(CorruptionError, match="truncated"):
        list(read_changes(changes))


def test_foreign_file_is_rejected(tmp_path: Path) -> None:
    changes = tmp_path / "changes"
    changes.write_bytes(b"something else")
    with pytest.raises(CorruptionError, match="unknown record kind"):
        list(read_changes(changes))
