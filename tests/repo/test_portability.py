"""macOS and Windows, as far as Linux can show: the markers, and runs without the server's parts."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.support.programs import run_python
from tests.support.servers import start_server

PYPROJECT = Path(__file__).parents[2] / "pyproject.toml"
SERVER_PACKAGES = {
    "bcrypt": "bcrypt",
    "google-crc32c": "google_crc32c",
    "h11": "h11",
    "sortedcontainers": "sortedcontainers",
    "uvloop": "uvloop",
    "wsproto": "wsproto",
}
"""The module of each package that is installed on Linux alone."""
CLIENT_PARTS = {
    "aliases",
    "base",
    "client",
    "errors",
    "facade",
    "golang",
    "http2",
    "network",
    "proto",
    "runtime",
}

ELSEWHERE = f"""
import asyncio, ctypes, sys, urllib.request, uuid  # these choose their parts by the real platform
sys.platform = "darwin"
sys.modules.update(dict.fromkeys({[*SERVER_PACKAGES.values(), "fcntl", "pwd", "resource"]}))
"""


def run_elsewhere(name: str, *args: str) -> subprocess.CompletedProcess[str]:
    return run_python("-c", f"{ELSEWHERE}from kvorum.cli.{name} import main; main()", *args)


@pytest.mark.parametrize("platform", ["linux", "darwin", "win32"])
def test_markers_leave_out_only_the_packages_of_the_server(platform: str) -> None:
    requirements = map(Requirement, tomllib.loads(PYPROJECT.read_text())["project"]["dependencies"])
    left_out = {
        requirement.name
        for requirement in requirements
        if requirement.marker and not requirement.marker.evaluate({"sys_platform": platform})
    }
    assert left_out == (set() if platform == "linux" else SERVER_PACKAGES.keys())


def test_importing_the_clients_loads_nothing_of_the_server() -> None:
    done = run_python(
        "-c",
        "import sys; before = set(sys.modules)\n"
        "from kvorum import AsyncEtcd, Etcd; from kvorum.client import *\n"
        "print(*sys.modules.keys() - before)",
    )
    modules = [name.split(".") for name in done.stdout.split()]
    packages = {path[0] for path in modules} - sys.stdlib_module_names
    # The native code of the compiled build, and a module that Python 3.15's `traceback` imports.
    packages -= {"kvorum__mypyc", "_missing_stdlib_info"}
    assert packages - {"google"} == {"kvorum"}, done.stderr
    assert {path[1] for path in modules if path[0] == "kvorum" and path[1:]} <= CLIENT_PARTS


@pytest.mark.parametrize("line", ["etcd --version", "etcd gateway --help", "etcdutl version"])
def test_server_commands_elsewhere_say_that_they_need_linux(line: str) -> None:
    name, *args = line.split()
    done = run_elsewhere(name, *args)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == f"Error: {name} needs Linux, and cannot run on darwin\n"


def test_embed_elsewhere_raises_import_error() -> None:
    done = run_python(
        "-c",
        f"{ELSEWHERE}try: from kvorum.embed import Member\n"
        "except ImportError as error: print(error)",
    )
    assert done.stdout == "kvorum.embed needs Linux, and cannot run on darwin\n", done.stderr


@pytest.mark.slow
def test_client_elsewhere_works_without_the_packages_of_the_server() -> None:
    program = f"""{ELSEWHERE}from kvorum import Etcd
with Etcd(sys.argv[1], timeout_s=30) as etcd, etcd.cache("") as cache, etcd.lock("job") as lock:
    etcd.put("key", "value", guard=lock)
    cache.sync()
    print(cache["key"])
"""
    with start_server() as server:
        done = run_python("-c", program, server.target)
        assert done.stdout == "value\n", done.stderr
        done = run_elsewhere("etcdctl", f"--endpoints={server.target}", "get", "key")
        assert done.stdout == "key\nvalue\n", done.stderr


@pytest.mark.parametrize(
    "line", ["kvorum backup --to=x", "kvorum local-cluster", "etcdctl defrag --data-dir=x"]
)
def test_other_commands_elsewhere_say_that_they_need_linux(line: str) -> None:
    done = run_elsewhere(*line.split())
    assert done.returncode == 1
    assert done.stderr.endswith("Error: this command needs Linux, and cannot run on darwin\n")


@pytest.mark.slow
def test_help_elsewhere_marks_the_commands_that_need_linux() -> None:
    lines = run_elsewhere("kvorum", "--help").stdout.splitlines()
    marked = {line.split()[0] for line in lines if line.endswith("Needs Linux")}
    assert marked >= {"backup", "doctor", "local-cluster", "migrate", "recover-quorum", "restore"}


@pytest.mark.slow
def test_fixtures_elsewhere_fail_without_a_traceback(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text("def test_it(etcd): pass")
    program = f"import pytest{ELSEWHERE}pytest.main(sys.argv[1:])"
    output = run_python(
        "-c", program, "--assert=plain", "-pno:hypothesispytest", "-pno:randomly", str(tmp_path)
    ).stdout
    assert "_\nthe etcd fixtures need Linux, and cannot run on darwin\n=" in output
