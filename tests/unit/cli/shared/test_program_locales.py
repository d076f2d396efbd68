"""Arguments, variables and paths keep their bytes under any locale, also on the way to a child."""

import hashlib
import json
import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from kvorum import Etcd
from kvorum.ops.local.child import start_bound_child
from tests.support.servers import server_environment, start_server

# Latin-1; UTF-8; a control character; a surrogate in UTF-8.
ODD = b"caf\xe9 Z\xc3\xbcrich \x80 \xed\xa0\x80."
LATIN_1, GBK = BUILT = ("en_US.ISO-8859-1", "zh_CN.GBK")
PYTHONS_OWN = {b"LC_CTYPE": b""}
"""Python sets it in the C locale (PEP 538)."""
LOCALES = [
    {"LC_ALL": "C"},
    {"LC_ALL": "C.UTF-8", "PYTHONUTF8": "0"},
    {},
    *(
        pytest.param(variables, marks=pytest.mark.slow)
        for variables in ({"LC_CTYPE": "C"}, {"LC_CTYPE": "C.UTF-8"}, {"LANG": "missing"})
    ),
    *(
        pytest.param(variables, marks=pytest.mark.integration)
        for variables in ({"LANG": LATIN_1}, {"LANG": GBK})
    ),
]


@pytest.fixture(scope="module")
def server():
    with start_server(extra_flags=["--bcrypt-cost=4"]) as started:
        yield started


@pytest.fixture(scope="module", params=LOCALES, ids=str)
def env(request, tmp_path_factory):
    variables = {name: server_environment()[name] for name in ("PATH", "PYTHONPATH")}
    if (name := request.param.get("LANG")) in BUILT:
        if not Path("/usr/share/i18n/charmaps").exists():
            pytest.skip("needs Debian's package locales")
        directory = tmp_path_factory.mktemp("locale")
        language, charset = name.split(".")
        subprocess.run(["localedef", "-i", language, "-f", charset, directory / name], check=True)
        variables["LOCPATH"] = str(directory)
    return variables | request.param


def script(name):
    return Path(sysconfig.get_path("scripts"), name)


def run(*command, env, **options):
    return subprocess.run(command, env=env, capture_output=True, check=False, **options)


@pytest.mark.parametrize(
    "etcdctl", [[script("etcdctl")], [sys.executable, "-P", "-m", "kvorum.cli.etcdctl"]]
)
def test_put_stores_the_bytes_of_its_arguments(etcdctl, env, server):
    done = run(*etcdctl, f"--endpoints={server.target}", "put", ODD, ODD, env=env)
    assert done.stdout == b"OK\n", done.stderr
    with Etcd(server.target) as etcd:
        assert etcd.delete(ODD)


@pytest.mark.parametrize("program", ["etcd", "etcdctl", "etcdutl", "kvorum"])
def test_another_encoding_is_an_error(program):
    done = run(
        script(program), "--help", env=server_environment({"LC_ALL": "C", "PYTHONUTF8": "0"})
    )
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"unset PYTHONUTF8, or set LC_ALL=C.UTF-8" in done.stderr


def test_child_gets_its_arguments_and_variables(env, server):
    given = {os.fsencode(name): os.fsencode(value) for name, value in env.items()} | {b"ODD": ODD}
    lock = (script("etcdctl"), f"--endpoints={server.target}", "lock", ODD)
    lines = run(*lock, "--", "env", b"WORD=" + ODD, env=given).stdout.splitlines()
    received = dict(line.split(b"=", 1) for line in lines)
    assert received.pop(b"ETCD_LOCK_KEY").startswith(ODD + b"/")
    del received[b"ETCD_LOCK_REV"]
    assert received | PYTHONS_OWN == given | {b"WORD": ODD} | PYTHONS_OWN


@pytest.mark.parametrize("program", ["etcdutl", "kvorum"])
def test_error_repeats_the_argument(program, env):
    assert 'unknown command "Zürich"'.encode() in run(script(program), "Zürich", env=env).stderr


@pytest.mark.extended
def test_member_and_its_workers_use_the_given_name_and_paths(env, tmp_path):
    data_dir, snapshot = (os.fsencode(tmp_path / name) + ODD for name in ("data", "snapshot"))
    variables = dict.fromkeys(("LANG", "LC_ALL", "LC_CTYPE"), "") | env
    with start_server(name="Zürich", data_dir=Path(os.fsdecode(data_dir)), env=variables) as member:
        etcdctl = (script("etcdctl"), f"--endpoints={member.target}")
        assert ", Zürich, ".encode() in run(*etcdctl, "member", "list", env=env).stdout
        for words in (["defrag"], ["snapshot", "save", snapshot]):
            done = run(*etcdctl, *words, env=env)
            assert done.returncode == 0, done.stderr
    assert os.path.exists(data_dir + b"/member/snap/db")
    assert os.path.exists(snapshot)
    assert run(script("etcdutl"), "snapshot", "status", snapshot, env=env).returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("version", ["3.4", "3.6"])  # each publishes with another request
def test_member_serves_with_a_name_and_a_token_that_are_not_utf8(version):
    word = os.fsdecode(b"Z\xfcrich")
    flags = [f"--initial-cluster-token={word}", f"--emulated-version={version}"]
    with start_server(name=word, extra_flags=flags) as member:
        (listed,) = json.loads(member.request("/v3/cluster/member/list", "{}").text)["members"]
        digest = hashlib.sha1(os.fsencode(member.peer_url + word), usedforsecurity=False).digest()
        assert (int(listed["ID"]), listed["name"]) == (int.from_bytes(digest[:8]), "Z\ufffdrich")
        assert flags[0] in json.loads(member.request("/debug/vars").text)["cmdline"]


def test_bound_child_gets_its_arguments_and_the_given_variables(env, tmp_path):
    with (tmp_path / "output").open("wb") as output:
        start_bound_child(["env", os.fsdecode(b"WORD=" + ODD)], env, output).wait()
    wanted = {os.fsencode(name): os.fsencode(value) for name, value in env.items()}
    received = dict(line.split(b"=", 1) for line in (tmp_path / "output").read_bytes().splitlines())
    assert received | PYTHONS_OWN == wanted | {b"WORD": ODD} | PYTHONS_OWN
