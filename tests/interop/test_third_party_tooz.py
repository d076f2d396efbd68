"""tooz (OpenStack's coordination library) by the JSON gateway: its own tests pass as on stock."""

import json
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.interop.third_party import ROOT
from tests.support.packages import needs
from tests.support.programs import run_python
from tests.support.servers import Server, start_server

SUITE_S = 300
OWN_PASSES = 65
"""tooz 9.1 has 86 tests for a driver; 68 of them pass with etcd3gw, and it skips the others."""

QUICK = [
    "TestAPI.test_get_lock_multiple_coords",
    "TestAPI.test_heartbeat",
    "TestAPI.test_join_group_create",
    "TestAPI.test_watch_group_join",
    "TestAPI.test_delete_group_non_empty",
    "TestPartitioner.test_members_of_object_and_others",
]

pytestmark = [pytest.mark.extended, needs("tooz")]


@pytest.fixture
def stock() -> Iterator[Server]:
    with start_server("stock") as running:
        yield running


def outcomes(server: Server, *names: str) -> dict[str, str]:
    path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH", "")]))
    # A test holds a lock without renewing it while it spawns Python. The default TTL is 30 s.
    url = f"etcd3+{server.client_url}?lock_timeout={SUITE_S}"
    words = ["-W", "ignore", "-m", "tests.interop.third_party.tooz_suite", *names]
    env = {"PYTHONPATH": path, "TOOZ_TEST_URL": url}
    ran = run_python(*words, cwd=ROOT, env=env, timeout=SUITE_S)
    assert ran.returncode == 0, ran.stderr[-4000:]
    found: dict[str, str] = json.loads(ran.stdout)
    return found


def test_tooz_groups_locks_and_watches_work(server: Server) -> None:
    assert outcomes(server, *QUICK) == dict.fromkeys(QUICK, "passed")


def test_tooz_own_suite_matches_stock(server: Server, stock: Server) -> None:
    with ThreadPoolExecutor() as pool:
        ours, theirs = pool.map(outcomes, (server, stock))
    assert ours == theirs
    assert sum(outcome == "passed" for outcome in ours.values()) >= OWN_PASSES
    assert not {name: outcome for name, outcome in ours.items() if outcome.startswith("failed")}
