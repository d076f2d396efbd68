"""The pytest plugin, run by pytester as a user's project would run it."""

import os
import re
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from kvorum.ops.upgrade.process_lookup import identity_of, is_alive
from kvorum.testing import EtcdCluster
from tests.support.rounds import extended
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[2]
PAGE = "\n".join(
    re.findall(r"```python\n(.*?)```", (ROOT / "docs/program/testing.md").read_text(), re.S)
)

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

LEFT_OPEN = """
import socket, pytest
ports, clients = [], []

def test_closed_registration(etcd, etcd_server):
    ports.append(etcd_server.port)
    etcd.register("closed", "1")

def test_open_registration_between_two_leases(etcd_server):
    assert ports == [etcd_server.port]
    clients.append(etcd_server.client())
    clients[0].register("open", "1")
    etcd_server.expire_leases()

def test_it_cannot_return(etcd, etcd_server):
    assert ports != [etcd_server.port]
    assert not etcd.get_prefix("")
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind((etcd_server.host, ports[0]))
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


@pytest.mark.parametrize("version", ["3.6", *extended("kvorum", "3.4", "3.5", "3.7")])
def test_registration_left_open_does_not_return(project: pytest.Pytester, version: str) -> None:
    options = [] if version == "kvorum" else [f"--kvorum-etcd-binary={require_stock(version).etcd}"]
    project.makepyfile(LEFT_OPEN)
    project.runpytest_subprocess(*QUICK, *options, timeout=300).assert_outcomes(passed=3)


def test_documented_examples_and_faults_pass_on_stock(pytester: pytest.Pytester) -> None:
    binary = f"--kvorum-etcd-binary={require_stock('3.6').etcd}"
    run(pytester, PAGE + FAULTS, binary).assert_outcomes(passed=9)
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
        "-p", "kvorum.pytest_plugin", "-pno:asyncio", "--kvorum-etcd-binary=./none"
    )
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines(["*./none is not an executable*"])


@pytest.mark.extended
@pytest.mark.parametrize("version", ["kvorum", "3.4", "3.5", "3.6", "3.7"])
def test_plugin_works_on_each_server(pytester: pytest.Pytester, version: str) -> None:
    options = [] if version == "kvorum" else [f"--kvorum-etcd-binary={require_stock(version).etcd}"]
    run(pytester, PAGE + FAULTS + RESTARTS, *options).assert_outcomes(passed=10)


QUICK = ("-p", "kvorum.pytest_plugin", "--strict-markers")


@pytest.fixture
def project(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """A project that has no other plugin, which makes a run quick."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.syspathinsert()
    return pytester


@pytest.mark.parametrize("binary", [None, "/bin/sh"])
def test_hooks_read_the_option_from_configure_on(
    project: pytest.Pytester, binary: str | None
) -> None:
    conftest = f"""
        def pytest_configure(config):
            assert config.getoption("--kvorum-etcd-binary") == {binary!r}
        pytest_report_header = pytest_collection_modifyitems = pytest_configure
    """
    project.makepyfile(
        **{"conftest": conftest, "deep/er/conftest": conftest, "deep/er/test_a": "def test(): ..."}
    )
    options = [f"--kvorum-etcd-binary={binary}"] if binary else []
    project.runpytest(*QUICK, *options).assert_outcomes(passed=1)


@pytest.mark.extended
def test_session_server_keeps_its_keys_while_the_shared_member_is_reset(
    project: pytest.Pytester,
) -> None:
    project.makepyfile("""
        import pytest

        def test_write(etcd_session_server, etcd): etcd.put("a", "1")
        def test_other_member(etcd): assert etcd.get("a") is None
        def test_read(etcd_session_server, etcd): assert etcd.get("a") == "1"
        @pytest.mark.etcd(auth=True)
        def test_marker_is_not_ignored(etcd_session_server, etcd): ...
    """)
    project.runpytest_subprocess(*QUICK).assert_outcomes(passed=3, errors=1)


OWN_FIXTURES = "import pytest\n" + "".join(
    f"@pytest.fixture\ndef {name}(): return 'mine'\n"
    for name in ("etcd", "async_etcd", "etcd_server", "etcd_cluster")
)


@pytest.mark.parametrize("place", ["conftest", "-p before", "-p after", "pytest_plugins"])
def test_projects_own_fixtures_win(project: pytest.Pytester, place: str) -> None:
    project.makepyfile(
        **{"conftest" if place == "conftest" else "mine": OWN_FIXTURES},
        test_fixtures="""
        def test_all(etcd, async_etcd, etcd_server, etcd_cluster):
            assert {etcd, async_etcd, etcd_server, etcd_cluster} == {"mine"}
        """,
    )
    if place == "pytest_plugins":
        project.makeconftest("pytest_plugins = ['mine']")
    options = {"-p before": ("-p", "mine", *QUICK), "-p after": (*QUICK, "-p", "mine")}
    project.runpytest(*options.get(place, QUICK)).assert_outcomes(passed=1)


def test_fixture_works_beside_projects_own_marker_and_server(project: pytest.Pytester) -> None:
    project.makeini("[pytest]\nmarkers = etcd(version): needs that etcd")
    project.makeconftest("""
        import pytest

        @pytest.fixture
        def etcd_server():
            return "http://mine"

        @pytest.fixture
        def etcd(etcd):
            etcd.put("prepared", "1")
            return etcd
    """)
    project.makepyfile("""
        import pytest

        @pytest.mark.etcd("3.5", slow=True)
        def test_both(etcd, etcd_server, pytestconfig):
            assert (etcd.get("prepared"), etcd_server) == ("1", "http://mine")
            assert sum(line.startswith("etcd") for line in pytestconfig.getini("markers")) == 1
    """)
    project.runpytest_subprocess(*QUICK, timeout=300).assert_outcomes(passed=1)


HANGS = """
import os, threading, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from kvorum.testing import EtcdCluster

def test_hangs(etcd_server, tmp_path):
    with ThreadPoolExecutor() as pool:
        other = pool.submit(EtcdCluster(tmp_path).__enter__).result()
    with other.client() as etcd:
        etcd.put("its thread has ended", "1")
    other.pause(1)
    if not (child := os.fork()):  # it inherits every descriptor, and outlives the test
        time.sleep(600)
        os._exit(0)
    members = [(one.directory / "m1.pid").read_text() for one in (etcd_server, other)]
    Path("part").write_text(" ".join([str(os.getpid()), str(child), *members]))
    Path("part").rename("pids")
    time.sleep(600)
"""


@pytest.mark.parametrize(
    ("number", "options", "victim"),
    [
        (signal.SIGKILL, (), "test"),
        pytest.param(signal.SIGTERM, (), "test", marks=pytest.mark.extended),
        pytest.param(signal.SIGKILL, ("-pxdist", "-n1"), "test", marks=pytest.mark.extended),
        pytest.param(signal.SIGKILL, ("-pxdist", "-n1"), "controller", marks=pytest.mark.extended),
    ],
)
def test_members_die_with_the_test_process(
    project: pytest.Pytester, number: int, options: tuple[str, ...], victim: str
) -> None:
    project.makepyfile(HANGS)
    command = [sys.executable, "-m", "pytest", *QUICK, "--basetemp=base", *options]
    pids, identities = project.path / "pids", []
    with subprocess.Popen(command) as controller:
        try:
            wait_until(lambda: pids.exists() or controller.poll() is not None, "the test runs")
            identities = [identity_of(int(pid)) for pid in pids.read_text().split()]
            assert all(identities)
            test, _, *members = identities
            os.kill(int(test.partition(":")[0]) if victim == "test" else controller.pid, number)
            wait_until(lambda: not any(map(is_alive, members)), "the members are gone")
        finally:
            controller.kill()
            for identity in filter(is_alive, identities):
                os.kill(int(identity.partition(":")[0]), signal.SIGKILL)


@pytest.mark.slow
def test_cluster_starts_and_logs_in_a_directory_with_a_comma(tmp_path):
    with EtcdCluster(tmp_path / "My Projects, old") as cluster:
        (log,) = cluster.directory.glob("*.log")
        assert "ready to serve client requests" in log.read_text()
