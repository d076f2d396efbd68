from pathlib import Path

import pytest

from tests.support.datadir.files import make_database, make_snapshot, without_hash
from tests.support.storage.old_files import make_old


@pytest.fixture
def database(tmp_path: Path) -> Path:
    """A database of ours."""
    return make_database(tmp_path / "db")


@pytest.fixture
def snapshot(database: Path, tmp_path: Path) -> Path:
    """A snapshot of `database`."""
    return make_snapshot(database, tmp_path / "snapshot.db")


@pytest.fixture
def bare(snapshot: Path, tmp_path: Path) -> Path:
    """The snapshot without the hash: a copy of a stock member's database."""
    return without_hash(snapshot, tmp_path / "bare.db")


@pytest.fixture
def old(tmp_path: Path) -> Path:
    """The same database in LMDB, as releases up to 0.8.0 stored it."""
    return make_old(make_database(tmp_path / "old.db"))
