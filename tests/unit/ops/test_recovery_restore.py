"""A restored data directory appears only once it is verified, and belongs to a new cluster."""

from dataclasses import asdict, replace
from itertools import product
from pathlib import Path

import pytest

from kvorum.datadir.baseline import DatabaseBaseline, Identity, verify_result
from kvorum.datadir.inputs import open_input
from kvorum.datadir.restore import check_options
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.recovery.restore import create_data_dir, derived_token
from kvorum.proto.versions import Version
from tests.support.datadir.files import make_database, make_snapshot, names_below, options

STOCK = Version(3, 5)


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("snapshot")
    return make_snapshot(make_database(directory / "db"), directory / "snapshot.db")


@pytest.fixture(scope="module")
def baseline(snapshot: Path) -> DatabaseBaseline:
    with open_input(snapshot) as database:
        return DatabaseBaseline.read(database)


@pytest.mark.parametrize("wal", [None, pytest.param("wal", marks=pytest.mark.extended)])
def test_restore_for_stock_into_empty_directory_keeps_that_directory(
    wal: str | None, snapshot: Path, baseline: DatabaseBaseline, tmp_path: Path
) -> None:
    data_dir = tmp_path / "volume"
    wal_dir = data_dir / (wal or "member/wal")
    (data_dir / "lost+found").mkdir(parents=True)
    inode = data_dir.stat().st_ino
    if wal:
        wal_dir.mkdir()
    wanted = options(snapshot, data_dir, wal_dir=wal_dir if wal else None)
    create_data_dir(wanted, STOCK, baseline)
    assert data_dir.stat().st_ino == inode
    assert not [name for name in names_below(tmp_path) if "restoring" in name]
    cluster = check_options(wanted)
    other = Identity.of(1, cluster.members[0].id, cluster.members)
    assert verify_result(data_dir, wal_dir, baseline.without_alarms(), other) == [
        f"cluster id: expected 1, found {cluster.cluster_id:x}"
    ]


@pytest.mark.parametrize("stock", [None, pytest.param(STOCK, marks=pytest.mark.extended)])
def test_restore_with_failed_verification_creates_nothing(
    stock: Version | None, snapshot: Path, baseline: DatabaseBaseline, tmp_path: Path
) -> None:
    with pytest.raises(OperationError, match=r"not created.*auth revision: expected 4, found 3"):
        create_data_dir(options(snapshot, tmp_path), stock, replace(baseline, auth_revision=4))
    assert names_below(tmp_path) == []


def test_derived_token_with_other_source_data_or_bump_differs(baseline: DatabaseBaseline) -> None:
    others = [
        replace(baseline, **{name: value * 2 or 1}) for name, value in asdict(baseline).items()
    ]
    tokens = [derived_token(*one) for one in product("ab", (baseline, *others), (1000, 1001))]
    assert len(set(tokens)) == len(tokens)
    assert derived_token("a", replace(baseline), 1000) == tokens[0]
