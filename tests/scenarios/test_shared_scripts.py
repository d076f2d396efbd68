"""The scripts that etcd's own core is tested with, run against ours.

They are not part of this repository: `KVORUM_RAFT_SCENARIOS` names a folder that holds them in
`interaction/`, `quorum/` and `confchange/`.
"""

import os
from pathlib import Path

import pytest

from tests.scenarios import tables
from tests.scenarios.interaction import Cluster
from tests.scenarios.script import check

VARIABLE = "KVORUM_RAFT_SCENARIOS"
_FOLDER = os.environ.get(VARIABLE)

pytestmark = pytest.mark.integration


def _scripts(kind: str) -> list[object]:
    if not _FOLDER:
        reason = f"no Raft scenario scripts: {VARIABLE} is not set"
        return [pytest.param(None, id="none", marks=pytest.mark.skip(reason=reason))]
    paths = sorted((Path(_FOLDER) / kind).glob("*.txt"))
    assert paths, f"{VARIABLE} does not name a directory with {kind}/*.txt"
    return [pytest.param(path, id=path.stem) for path in paths]


@pytest.mark.parametrize("path", _scripts("interaction"))
def test_interaction_script_matches_etcd(path: Path) -> None:
    assert check(path, Cluster().run) > 0


@pytest.mark.parametrize("path", _scripts("quorum"))
def test_quorum_script_matches_etcd(path: Path) -> None:
    assert check(path, tables.run_quorum) > 0


@pytest.mark.parametrize("path", _scripts("confchange"))
def test_confchange_script_matches_etcd(path: Path) -> None:
    assert check(path, tables.ConfChangeTable().run) > 0
