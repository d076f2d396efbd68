"""The commands that `kvorum` prints are run as they are printed."""

from __future__ import annotations

import ast
import json
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from kvorum import ops
from kvorum.cli.etcdctl.root import ROOT as ETCDCTL
from kvorum.cli.kvorum.root import ROOT
from kvorum.cli.shared.cobra import find, flag_set_of, flags_of
from kvorum.proto.rpc_pb2 import DeleteRangeRequest
from tests.cluster import start_cluster, wait_for
from tests.robustness.calls import Calls
from tests.runbook.changing import runs_in, start_as_told
from tests.runbook.commands import output_of
from tests.runbook.operating import DEADLINE_S, FAILED, KVORUM, answer_of, kvorum
from tests.servers import free_port, server_environment, start_server


def messages(path: Path) -> list[str]:
    """The string literals of a module that are no docstrings, with `1` for each field."""
    tree = ast.parse(path.read_text())
    skipped = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    texts = []
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            parts = [
                str(one.value) if isinstance(one, ast.Constant) else "1" for one in node.values
            ]
            texts.append("".join(parts))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in skipped:
            texts.append(node.value)
    return texts


def test_every_command_in_advice_exists_and_has_its_required_flags() -> None:
    folder = Path(ops.__file__).parent
    paths = [
        path
        for part in (".", "backup", "deploy", "doctor", "keys")
        for path in folder.glob(f"{part}/*.py")
    ]
    texts = "\n".join(text for path in paths for text in messages(path))
    lines = set(re.findall(r"`((?:kvorum|etcdctl) [^`\n]+)`", texts))
    assert len(lines) > 10
    for line in lines:
        program, *words = shlex.split(line)
        root = ROOT if program == "kvorum" else ETCDCTL
        found = find(root, words)
        assert found.unknown is None, line
        flag_set = flag_set_of(found.command, flags_of(root))
        flag_set.parse(found.line)
        if not flag_set.values["help"]:
            flag_set.check_required()


@pytest.mark.parametrize("key", ["/user/1", "-it's \x1b[2J\n"])
def test_undo_of_undelete_leaves_keys_with_the_same_prefix(key: str) -> None:
    name = key.encode()
    with start_server() as server, Calls(server.target) as calls:
        calls.put(name, b"old")
        calls.put(name + b"0", b"old")
        calls.delete_call(DeleteRangeRequest(key=name), timeout=DEADLINE_S)
        told = kvorum("keys", "undelete", f"--endpoints={server.target}", "--", key).stdout
        assert calls.get(name).count == 1
        calls.put(name + b"0", b"new")
        calls.put(name + b"1", b"new")
        undo = told.partition("To undo: kvorum")[2]
        assert f"--endpoints={server.target}" in undo
        script = shlex.join(KVORUM) + undo
        subprocess.run(
            ["bash", "-c", script], env=server_environment(), check=True, timeout=DEADLINE_S
        )
        left = {one.key: one.value for one in calls.get(name, name + b"2").kvs}
        assert left == {name + b"0": b"new", name + b"1": b"new"}


def advice(at: str, subject: str, code: int = FAILED) -> list[str]:
    """The first command in the doctor's first cure on a subject."""
    findings = answer_of("doctor", at, "--sample-time=0", code=code)["findings"]
    cure = next(one["cure"] for one in findings if one["subject"] == subject and one["cure"])
    return [*shlex.split(cure.split("`")[1])[1:], at]


@pytest.mark.slow
def test_doctors_advice_replaces_promotes_and_removes_members(tmp_path: Path) -> None:
    quota = "--quota-backend-bytes=900000000"
    with start_cluster(["kvorum3.7"] * 3, flags=[quota]) as cluster, runs_in(tmp_path) as begin:
        at = f"--endpoints={cluster.endpoints[0]}"
        cluster.kill(2)
        shutil.rmtree(cluster.members[2].data_dir)
        cluster.wait_leader()
        run = begin(*advice(at, "members"))
        start = run.command_of("m3")
        run.kill()
        assert quota in start

        # The learner was never started.
        words = advice(at, "members")
        assert words[:2] == ["member", "remove"]
        assert len(answer_of(*words)["members"]) == 2

        # Only the record of its removal tells m3 from a mistyped name.
        urls = (f"--{who}-url=http://127.0.0.1:{free_port()}" for who in ("peer", "client"))
        flags = ["--name=m4", *urls, at]
        assert (
            "there is no member m33"
            in kvorum("member", "replace", "m33", *flags, "--dry-run").stderr
        )
        run = begin("member", "replace", "m3", *flags)
        start = run.command_of("m4")
        run.kill()
        start_as_told(cluster, "kvorum", start)  # the version is the printed one
        assert (
            wait_for(lambda: version_of(at), DEADLINE_S, "m4 answers") == cluster.status(0).version
        )
        output_of(*advice(at, "members", code=0))
        assert "learner" not in kvorum("member", "list", at).stdout


def version_of(at: str) -> str | None:
    done = kvorum("member", "list", at, "--output=json")
    return json.loads(done.stdout)["members"][-1]["version"] if done.returncode == 0 else None


def test_doctors_advice_renews_an_expiring_peer_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    answer_of("pki", "init")
    answer_of("pki", "issue", "peer", "m1", "--days=1")
    files = {"cert": "m1.crt", "key": "m1.key", "trusted-ca": "ca.crt"}
    flags = [f"--peer-{flag}-file={tmp_path / 'pki' / name}" for flag, name in files.items()]
    with start_server(
        peer_scheme="https", extra_flags=[*flags, "--peer-client-cert-auth"]
    ) as server:
        before = (tmp_path / "pki" / "m1.crt").read_bytes()
        answer_of(*advice(f"--endpoints={server.target}", "certificates")[:-1])
        assert (tmp_path / "pki" / "m1.crt").read_bytes() != before
