"""The commands that `kvorum` prints are run as they are printed."""

import ast
import json
import re
import shlex
import shutil
from pathlib import Path

import pytest

import kvorum as package
from kvorum.proto.rpc_pb2 import CORRUPT, AlarmRequest, AlarmResponse, DeleteRangeRequest
from tests.runbook.test_compaction_and_quota import QUOTA_BYTES, fill
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.calls import Calls
from tests.support.cluster import start_cluster
from tests.support.commands import OURS, output_of
from tests.support.ops_cli import (
    DEADLINE_S,
    FAILED,
    KVORUM,
    REFUSED,
    STATE,
    WRONG_USE,
    answer_of,
    kvorum,
)
from tests.support.programs import run_program
from tests.support.servers import free_port, start_server
from tests.support.waiting import wait_until

NAMES = {"etcd grpc-proxy", "kvorum keys rollback", "kvorum member replace", "kvorum {}"}
"""Commands that a text names without advising to run them."""
IN_THEIR_SITUATION = {
    "etcdctl alarm disarm",
    "etcdctl downgrade cancel",
    "etcdctl downgrade enable 1",
    "etcdctl member promote 1",
    "etcdctl member update 1 --peer-urls=1",
    "etcdutl migrate --data-dir=DIR --format=etcd",
    "kvorum defrag --cluster --auto-disalarm",
    "kvorum doctor --endpoints=URL",
    "kvorum local-cluster --dir=1 stop",  # tests/repo/test_make_up.py
    "kvorum member replace OLD",
    "kvorum member replace OLD --name=NEW --peer-url=URL",
    "kvorum member remove MEMBER",
    "kvorum pki show https://HOST:PORT",
    "kvorum recover-quorum",
    "kvorum recover-quorum --data-dir=DIR",
    "kvorum recover-quorum --data-dir=DIR --dry-run",
    "kvorum upgrade run --local --image=IMAGE",  # test_pod_images.py
}
"""Advice that needs more than one healthy member, and has its own test."""
COMPLETED = {
    "etcdctl member add NAME --peer-urls=URL": "--learner",
    "kvorum keys busy": "--seconds=1",
    "kvorum keys rollback PREFIX": "--to-revision=REVISION",
    "kvorum member add NAME": "--peer-url=URL --dry-run",
    "kvorum upgrade run": "--dry-run",
}
"""What an operator adds. Without --dry-run, these two wait for a member to be started."""


def run(line: str, endpoint: str = "", code: int = 0) -> str:
    """Run a printed command line, and return all that it prints."""
    program, *words = shlex.split(line)
    env = {"ETCDCTL_ENDPOINTS": endpoint} if endpoint else {}
    done = run_program(*{"kvorum": KVORUM, "etcdctl": OURS}[program], *words, env=env | STATE)
    assert done.returncode == code, (line, done.stdout, done.stderr)
    return done.stdout + done.stderr


def filled(line: str, **values: object) -> str:
    """Replace the placeholders of a command."""
    return re.sub(r"\b[A-Z]{3,}\b", lambda found: str(values[found[0]]), line)


def quoted(text: str) -> list[str]:
    return re.findall(r"`((?:kvorum|etcdctl|etcdutl|etcd) [^`\n]+)`", text)


def messages(path: Path) -> list[str]:
    """The string literals of a module that are no docstrings, with `1` for each field."""
    tree = ast.parse(path.read_text())
    skipped = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    texts = []
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            skipped.update(node.values)
            parts = [
                str(one.value) if isinstance(one, ast.Constant) else "1" for one in node.values
            ]
            texts.append("".join(parts))
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in skipped:
            texts.append(node.value)
    return texts


def test_commands_quoted_in_messages_succeed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = Path(package.__file__).parent
    paths = [path for part in ("ops", "cli/kvorum") for path in (folder / part).rglob("*.py")]
    lines = {line for path in paths for text in messages(path) for line in quoted(text)}
    assert lines >= NAMES | IN_THEIR_SITUATION | COMPLETED.keys()
    monkeypatch.chdir(tmp_path)
    with start_server() as server, Calls(server.target) as calls:
        hint = run("kvorum pki init").partition("Next: ")[2].partition("\n")[0]
        run(filled(hint, NAME="m1", ADDRESS="127.0.0.1"))
        run("kvorum pki issue client old")
        Path("store").mkdir()
        run("kvorum backup --once --store=store", server.target)
        values = {"STORE": "store", "KEY": "key", "PREFIX": "k", "NAME": "m2", "SIZE": 1}
        values["URL"] = f"http://127.0.0.1:{free_port()}"
        files = {"show": "pki/m1.crt", "revoke": "pki/old.crt"}
        # A new member comes last, because it is never started.
        ordered = sorted(lines - NAMES - IN_THEIR_SITUATION, key=lambda x: ("-urls=" in x, x))
        for number, line in enumerate(ordered):
            revision = calls.put(b"key", b"value").header.revision
            calls.delete_call(DeleteRangeRequest(key=b"key"), timeout=DEADLINE_S)
            file = files.get(line.split()[-2], f"file{number}")
            whole = f"{line} {COMPLETED.get(line, '')}"
            whole = whole.replace("--endpoints=1", f"--endpoints={server.target}")
            whole = whole.replace("--revision=1", f"--revision={revision + 1}")
            endpoint = "" if "--endpoints" in whole else server.target
            run(filled(whole, **values, REVISION=revision, FILE=file), endpoint)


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
        run_program("bash", "-c", script, check=True)
        left = {one.key: one.value for one in calls.get(name, name + b"2").kvs}
        assert left == {name + b"0": b"new", name + b"1": b"new"}


def cures(endpoint: str, subject: str, *flags: str, code: int = FAILED) -> list[str]:
    """The commands in the doctor's first cure on a subject."""
    at = f"--endpoints={endpoint}"
    findings = answer_of("doctor", at, "--sample-time=0", *flags, code=code)["findings"]
    return quoted(
        next(f["remediation"] for f in findings if f["subject"] == subject and f["remediation"])
    )


def advice(at: str, subject: str, code: int = FAILED) -> list[str]:
    """The arguments of the first of `cures`."""
    return shlex.split(cures(at.partition("=")[2], subject, code=code)[0])[1:]


def test_doctors_advice_ends_nospace() -> None:
    with (
        start_server(extra_flags=[f"--quota-backend-bytes={QUOTA_BYTES}"]) as server,
        Calls(server.target) as calls,
    ):
        fill(server)
        defrag, top = cures(server.target, "alarms")
        assert "Delete keys" in run(defrag, code=FAILED)  # the live data is too large
        assert "big/" in run(top)
        calls.delete_call(DeleteRangeRequest(key=b"big/", range_end=b"big0"), timeout=DEADLINE_S)
        run(defrag)
        calls.put(b"big/again")


def test_advice_enables_and_cancels_a_downgrade() -> None:
    with start_cluster(["kvorum"]) as cluster:
        cluster.wait_version(0, "3.6")
        endpoint = cluster.endpoints[0]
        (enable,) = quoted(run("kvorum upgrade check --to=3.5", endpoint, FAILED))
        run(enable, endpoint)
        assert cluster.status(0).downgradeInfo.enabled
        (cancel,) = cures(endpoint, "upgrade", code=0)
        run(cancel)
        assert not cluster.status(0).downgradeInfo.enabled


@pytest.mark.extended
def test_advice_ends_a_corrupt_alarm_and_recovers_a_lost_quorum(tmp_path: Path) -> None:
    with start_cluster() as cluster, background_runs(tmp_path) as begin:
        endpoint = cluster.endpoints[0]
        _, other = quoted(run("kvorum recover-quorum", endpoint, REFUSED))
        run(filled(other, OLD="m3", NEW="m4", URL="http://127.0.0.1:1") + " --dry-run", endpoint)
        member_id = cluster.status(2).header.member_id
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member_id, alarm=CORRUPT)
        with Calls(cluster.targets[0]) as calls:
            calls._unary("Maintenance/Alarm", AlarmRequest, AlarmResponse)(alarm, DEADLINE_S)
            (replace,) = cures(endpoint, "alarms")
            cluster.stop(2)
            shutil.rmtree(cluster.members[2].data_dir)
            replacing = begin(*shlex.split(replace)[1:])
            third = start_with_printed_flags(cluster, "kvorum", replacing.command_of("m3"))
            replacing.wait_done()
            calls.put(b"key")

            # The alarm of a member that is gone, as after a restore or `etcdctl member remove`.
            calls.alarm_call(alarm, DEADLINE_S)
            (disarm,) = cures(endpoint, "alarms")
            run(disarm)
            calls.put(b"key")

        cluster.kill(1)
        cluster.kill(third)
        quick = "--command-timeout=2s"  # requests that need quorum time out
        (recover,) = cures(endpoint, "quorum", quick)
        offline, add = re.findall(r": (kvorum .*)", run(recover))
        cluster.stop(0)
        run(filled(offline, DIR=cluster.members[0].data_dir))
        cluster.start(0)
        assert run("etcdctl get key", endpoint) == "key\n\n"
        run(filled(add, NAME="m4", URL="http://127.0.0.1:1") + " --dry-run", endpoint)


@pytest.mark.extended
def test_doctors_advice_replaces_promotes_and_removes_members(tmp_path: Path) -> None:
    quota = "--quota-backend-bytes=900000000"
    with (
        start_cluster(["kvorum3.7"] * 3, flags=[quota]) as cluster,
        background_runs(tmp_path) as begin,
    ):
        at = f"--endpoints={cluster.endpoints[0]}"
        cluster.kill(2)
        shutil.rmtree(cluster.members[2].data_dir)
        cluster.wait_leader()
        started = begin(*advice(at, "members"))
        start = started.command_of("m3")
        started.kill()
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
        started = begin("member", "replace", "m3", *flags)
        start = started.command_of("m4")
        started.kill()
        start_with_printed_flags(cluster, "kvorum", start)  # the version is the printed one
        assert (
            wait_until(lambda: version_of(at), "m4 answers", interval_s=0.2)
            == cluster.status(0).version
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
        answer_of(*advice(f"--endpoints={server.target}", "certificates"))
        assert (tmp_path / "pki" / "m1.crt").read_bytes() != before
        _, show = quoted(run("kvorum pki show", code=WRONG_USE))
        show = filled(show, HOST="127.0.0.1", PORT=server.peer_port)
        assert "m1" in run(f"{show} --cacert=pki/ca.crt")
