"""The pytest plugin, run by pytester as a user's project would run it."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from tests.stock import require_stock

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[1]
PAGE = "\n".join(re.findall(r"```python\n(.*?)```", (ROOT / "docs/testing.md").read_text(), re.S))

ISOLATION = """
import os, sys, pytest
ports = []

def test_nothing_is_imported():
    assert [name for name in sys.modules if name.startswith("kvorum.")] == ["kvorum.pytest_plugin"]

def test_leave_keys_and_leases(etcd, etcd_server):
    ports.append(etcd_server.port)
    etcd.put(b"\\0", "1")
    etcd.put("a", "1", ttl_s=600)

def test_they_are_gone(etcd, etcd_server):
    assert ports == [etcd_server.port]
    assert not etcd.get_prefix("")
    assert not etcd.call(lambda client: client.leases.list()).leases
    etcd.call(lambda client: client.auth.role_add("left"))

def test_a_changed_member_is_replaced(etcd, etcd_server):
    assert etcd.put("a", "1") == 2
    with open("pid", "w") as file:
        file.write((etcd_server.directory / "m1.pid").read_text())

@pytest.mark.etcd(tsl=True)
def test_a_misspelt_option(etcd): ...

class TestOwnFixture:
    @pytest.fixture
    def etcd(self):
        return "mine"

    def test_it_wins(self, etcd):
        assert etcd == "mine"
"""

FAULTS = """
import contextlib, pytest
from kvorum import Etcd
from kvorum.errors import UnavailableError, WireError

def put(cluster, key, value):
    for _ in range(5):  # a further election can drop the write
        with contextlib.suppress(WireError), Etcd(cluster.endpoints[cluster.leader() - 1]) as etcd:
            return etcd.put(key, value)

def test_faults(etcd_cluster):
    cluster = etcd_cluster
    old = cluster.leader()
    ring = cluster.endpoints[old - 1 :] + cluster.endpoints[: old - 1]
    with Etcd(ring[0], timeout_s=30) as cut, Etcd(ring, timeout_s=30) as everywhere:
        watch, moving = cut.watch("a"), everywhere.watch("a")
        cluster.partition(old)
        put(cluster, "a", "1")
        assert moving.poll(30).value == "1"
        with pytest.raises(UnavailableError):
            cut.get("a", timeout_s=0.2)
        assert watch.poll(0) is None
        cluster.heal()
        assert watch.poll(30).value == "1"
    paused = cluster.leader()
    cluster.pause(paused)
    assert cluster.leader() != paused
    cluster.resume(paused)
"""

RESTARTS = """
@pytest.mark.etcd(tls=True, auth=True, flags=["--max-txn-ops=7"])
def test_restarts(etcd, etcd_cluster):
    etcd_cluster.partition(etcd_cluster.leader())
    etcd_cluster.leader()
    etcd_cluster.heal()
    etcd_cluster.kill(1, 2, 3)
    for number in (1, 2, 3):
        etcd_cluster.restart(number)
    etcd_cluster.leader()
    etcd.put("a", "1")
    with pytest.raises(Exception, match="too many operations"):
        etcd.transaction(success=[etcd.transactions.get("a")] * 8)
"""


def run(pytester: pytest.Pytester, source: str, *options: str) -> pytest.RunResult:
    pytester.makepyfile(source)
    common = ["-p", "kvorum.pytest_plugin", "-p", "no:randomly", "--strict-markers", "-Werror"]
    own = ["-p", "no:hypothesispytest", "-o", "asyncio_default_fixture_loop_scope=function"]
    return pytester.runpytest_subprocess(*common, *own, *options, timeout=300)


def test_entry_point_is_declared() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["entry-points"]["pytest11"] == {"kvorum.pytest_plugin": "kvorum.pytest_plugin"}


def test_tests_are_isolated(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCD_NAME", "conflicts with a flag")
    result = run(pytester, ISOLATION)
    result.assert_outcomes(passed=5, errors=1)
    result.stdout.fnmatch_lines(["*TypeError: the etcd marker takes only*"])
    assert not Path("/proc", (pytester.path / "pid").read_text()).exists()


def test_documented_examples_and_faults_pass_on_stock(pytester: pytest.Pytester) -> None:
    binary = f"--etcd-binary={require_stock('3.6').etcd}"
    run(pytester, PAGE + FAULTS, binary).assert_outcomes(passed=6)
    assert '"go-version":"go1' in (pytester.path / "runpytest-0/etcd0/m1.log").read_text()


@pytest.mark.extended
def test_each_xdist_worker_has_its_own_member(pytester: pytest.Pytester) -> None:
    source = """
        import pytest

        @pytest.mark.parametrize("value", "abcdefgh")
        def test_alone(etcd, value):
            etcd.put(value, value)
            assert etcd.get_prefix("") == {value: value}
    """
    run(pytester, source, "-n2").assert_outcomes(passed=8)
    assert len(list(pytester.path.glob("runpytest-0/popen-gw*/etcd[0-9]/m1.log"))) == 2


def test_missing_binary_is_a_usage_error(pytester: pytest.Pytester) -> None:
    result = pytester.runpytest(
        "-p", "kvorum.pytest_plugin", "-pno:asyncio", "--etcd-binary=./none"
    )
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines(["*./none is not an executable*"])


@pytest.mark.extended
@pytest.mark.parametrize("version", ["kvorum", "3.4", "3.5", "3.6", "3.7"])
def test_plugin_works_on_each_server(pytester: pytest.Pytester, version: str) -> None:
    options = [] if version == "kvorum" else [f"--etcd-binary={require_stock(version).etcd}"]
    run(pytester, PAGE + FAULTS + RESTARTS, *options).assert_outcomes(passed=7)
