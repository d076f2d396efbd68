"""Commands and metrics that follow the emulated version, against Kvorum's own member."""

import json
import subprocess
import sys
from collections.abc import Iterator
from urllib.request import urlopen

import pytest

from tests.support.programs import run_python
from tests.support.servers import Server, server_environment, start_server

DEADLINE_S = 60.0
HISTOGRAM = "etcd_server_request_duration_seconds"


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with start_server(extra_flags=["--emulated-version=3.7", "--bcrypt-cost=4"]) as started:
        yield started


def run(
    program: str, *words: str, stdin: str = "", **variables: str
) -> subprocess.CompletedProcess[str]:
    return run_python("-m", f"kvorum.cli.{program}", *words, input=stdin, env=variables)


def etcdctl(server: Server, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return run("etcdctl", f"--endpoints={server.target}", *line.split(), stdin=stdin)


def test_cluster_flag_may_precede_the_subcommand(server: Server) -> None:
    done = etcdctl(server, "endpoint --cluster health -w table")
    assert (done.returncode, done.stdout[:1]) == (0, "┌"), done.stderr
    assert server.client_url in done.stdout


def test_json_output_has_the_fields_of_3_7(server: Server) -> None:
    line = "member add new --learner --peer-urls=http://127.0.0.1:1 -w json --hex"
    learner = json.loads(etcdctl(server, line).stdout)["member"]
    assert learner["isLearner"]
    assert etcdctl(server, f"member remove {learner['ID']}").returncode == 0
    assert json.loads(etcdctl(server, "watch b a -w json").stdout)["CancelReason"] == ""


def test_empty_line_sets_an_empty_password_with_a_warning(server: Server) -> None:
    done = etcdctl(server, "user add ann --interactive=false", stdin="\n")
    assert (done.stdout, "the password is empty" in done.stderr) == ("User ann created\n", True)


def test_request_histogram_counts_by_type_and_success(server: Server) -> None:
    etcdctl(server, "put a 1")
    etcdctl(server, "get a --rev=999")
    urlopen(f"{server.client_url}/v3/kv/range", b'{"key":"YQ=="}', DEADLINE_S).close()
    with urlopen(f"{server.client_url}/metrics", timeout=DEADLINE_S) as response:
        text = response.read().decode()
    for success, kind in (("true", "Put"), ("false", "Range"), ("true", "Range")):
        assert f'{HISTOGRAM}_count{{success="{success}",type="{kind}"}} ' in text


@pytest.mark.parametrize("program", ["etcdctl", "etcdutl"])
def test_version_follows_the_variable_of_the_server(program: str) -> None:
    shown = run(program, "version", ETCD_EMULATED_VERSION="3.7").stdout
    assert shown.startswith(f"{program} version: 3.7.")
    assert shown.endswith("API version: 3.7\n")


def test_no_module_is_loaded_before_ctrl_c_is_handled() -> None:
    """Ctrl-C during an import would print a traceback."""
    program = (
        "import os, sys; before = set(sys.modules); import kvorum.cli;"
        "print(*sorted(set(sys.modules) - before - set(sys.builtin_module_names)))"
    )
    words = [sys.executable, "-c", program]
    loaded = subprocess.check_output(words, env=server_environment(), text=True).split()
    assert set(loaded) <= {"kvorum", "kvorum.cli"}


def test_status_fields_have_the_raft_term_once(server: Server) -> None:
    assert etcdctl(server, "endpoint status --write-out=fields").stdout.count('"RaftTerm"') == 1
