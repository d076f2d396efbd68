"""`kvorum doctor` finds what is wrong, and says what helps."""

import gzip
import re
import shutil
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from kvorum.proto.rpc_pb2 import WatchCreateRequest
from kvorum.server.api.metrics import IS_COMPILED
from tests.runbook.test_compaction_and_quota import QUOTA_BYTES, fill
from tests.runbook.test_corruption import damage
from tests.support.background import background_runs
from tests.support.calls import Calls
from tests.support.cluster import is_kvorum, start_cluster
from tests.support.commands import get, output_of
from tests.support.forking import NEW_PROCESS
from tests.support.ops_cli import FAILED, WRONG_USE, answer_of, kvorum
from tests.support.params import extended
from tests.support.servers import free_port


def told(report: dict[str, Any], *severities: str) -> dict[str, str]:
    """Text → remediation of the findings of some severities."""
    return {
        one["text"]: one["remediation"]
        for one in report["findings"]
        if one["severity"] in severities
    }


@pytest.mark.parametrize(
    "kinds",
    [
        ("kvorum",) * 3,
        ("stock3.4",) * 3,
        extended(("stock3.6",) * 3),
        pytest.param(("stock3.5",) * 3, marks=pytest.mark.soak),
        pytest.param(("kvorum3.5", "stock3.5", "kvorum3.5"), marks=pytest.mark.soak),
    ],
    ids=["ours", "stock 3.4", "stock 3.6", "stock 3.5", "mixed"],
)
def test_doctor_passes_healthy_cluster_and_reports_dead_members(kinds: Sequence[str]) -> None:
    with start_cluster(kinds) as cluster:
        at = f"--endpoints={cluster.endpoints[0]}"
        report = answer_of("doctor", at)
        assert not told(report, "problem")
        well = told(report, "ok")
        assert "3 of 3 voting members are healthy; quorum is 2" in well
        assert "keys, leases, users and roles are equal on 3 members" in well
        assert "the members' clocks agree" in well
        assert "m1 has no slow watchers" in well
        assert any(text.startswith("no key gets") for text in well)
        assert any("WAL fsync p99" in text for text in told(report, "ok", "warning"))
        builds = [text for text in told(report, "ok", "note") if "compiled" in text]
        assert len(builds) == any(map(is_kvorum, kinds))
        assert all(text.startswith("pure Python") != IS_COMPILED for text in builds)
        cluster.kill(1)
        cluster.wait_leader()
        report = answer_of("doctor", at, code=FAILED)
        ((problem, cure),) = told(report, "problem").items()
        assert problem == "m2 is unreachable: connection refused"
        assert "kvorum member replace m2" in cure
        cluster.kill(2)
        lost = kvorum("doctor", at)
        assert lost.returncode == FAILED
        # The one that is left may still take itself for a follower of a leader that is gone.
        assert re.search("[01] of 3 voting members are healthy; quorum is 2", lost.stdout)
        # Who does not know that the majority is gone is sent here.
        assert "check the cluster with `kvorum doctor`" in kvorum("keys", "top", at).stderr


def test_doctor_reports_nospace_online_and_offline(tmp_path: Path) -> None:
    with start_cluster(["kvorum"], flags=[f"--quota-backend-bytes={QUOTA_BYTES}"]) as cluster:
        at = f"--endpoints={cluster.endpoints[0]}"
        fill(cluster.members[0])
        bundle = tmp_path / "report.tar.gz"
        problems = told(answer_of("doctor", at, f"--bundle={bundle}", code=FAILED), "problem")
        (cure,) = problems.values()
        assert "`kvorum defrag --cluster --auto-disalarm --endpoints=" in cure
        with tarfile.open(bundle) as archive:
            files = {one.name: archive.extractfile(one) for one in archive.getmembers()}
            content = {name: file.read() for name, file in files.items() if file}
        assert {name.rpartition("/")[2] for name in content} == {
            "README.txt",
            "report.json",
            "cluster.json",
            "status.json",
            "metrics.txt",
        }
        assert not [name for name, text in content.items() if b"big/" in text], "no keys in it"
        cluster.stop(0)
        report = answer_of("doctor", f"--data-dir={cluster.members[0].data_dir}", code=FAILED)
        ((text, cure),) = told(report, "problem").items()
        assert "has a NOSPACE alarm" in text
        assert re.findall("`(.*?)`", cure) == ["kvorum doctor --endpoints=URL"]


def test_doctor_names_member_with_different_data(tmp_path: Path) -> None:
    with start_cluster() as cluster:
        with Calls(cluster.targets[0]) as calls:
            for number in range(10):
                calls.put(b"key%d" % number, b"sound")
        cluster.stop(2)
        damage(cluster.members[2], b"key7")
        cluster.restart(2)
        at, bundle = f"--endpoints={cluster.endpoints[0]}", tmp_path / "report.tar.gz"
        report = answer_of("doctor", at, f"--bundle={bundle}", code=FAILED)
        assert list(told(report, "problem")) == [
            "the data of m3 differs from the majority's: the key 'key7' differs between m1 and m3"
        ]
        assert b"key7" not in gzip.decompress(bundle.read_bytes())


each_program = pytest.mark.parametrize(
    "kind", ["kvorum", pytest.param("stock3.5", marks=pytest.mark.soak)]
)


@each_program
def test_doctor_checks_data_dir_without_changing_it(kind: str, tmp_path: Path) -> None:
    with start_cluster([kind]) as cluster:
        data_dir, hashed = cluster.members[0].data_dir, cluster.wait_equal_hashes()
        words = ("doctor", f"--data-dir={data_dir}", f"--bundle={tmp_path / 'bundle'}")
        assert kvorum(*words).returncode == WRONG_USE, "its member runs"
        cluster.stop(0)
        before = {path: path.stat().st_mtime_ns for path in data_dir.rglob("*")}
        assert f"HashKV is {hashed.hash} at revision 1" in told(answer_of(*words), "ok")
        assert {path: path.stat().st_mtime_ns for path in data_dir.rglob("*")} == before
        (log,) = data_dir.rglob("*.wal")
        with log.open("r+b") as file:
            file.seek(40)
            file.write(b"damage")
        (problem,) = told(answer_of(*words, code=FAILED), "problem")
        assert log.name in problem


@each_program
def test_doctor_reports_hot_key_and_slow_watcher(kind: str, tmp_path: Path) -> None:
    with (
        start_cluster([kind], flags=["--unsafe-no-fsync"]) as cluster,
        Calls(cluster.targets[0]) as calls,
        Calls(cluster.targets[0]) as slow,
        background_runs(tmp_path) as begin,
    ):
        (member,), bundle = cluster.members, tmp_path / "bundle"
        unread = slow.watch(WatchCreateRequest(key=b"large"))
        next(unread)
        while "slow_watcher_total 1" not in get(member.host, "/metrics", member.client_port)[1]:
            for _ in range(50):  # the quota ends this at the latest
                calls.put(b"large", bytes(50_000))
        run = begin("doctor", f"--endpoints={member.target}", f"--bundle={bundle}")
        while run.process.poll() is None:
            calls.put(b"popular")
    assert 'hot keys: "popular" gets' in run.text
    assert "slow watchers: m1 has slow watchers: 1" in run.text
    assert b"popular" not in gzip.decompress(bundle.read_bytes())


@pytest.mark.parametrize(
    "kinds",
    [("kvorum",), extended(("stock3.6",)), extended(("stock3.6", "kvorum", "kvorum"))],
    ids="-".join,
)
def test_doctor_reports_stale_peer_url_until_its_remedy_is_run(kinds: Sequence[str]) -> None:
    with start_cluster(kinds, env=NEW_PROCESS) as cluster:
        at, moved = f"--endpoints={cluster.endpoints[0]}", cluster.members[-1]

        def objections(code: int) -> list[dict[str, str]]:
            findings = answer_of("doctor", at, "--sample-time=0", code=code)["findings"]
            return [f for f in findings if f["check"] == "peer URL" and f["severity"] != "ok"]

        cluster.stop(len(kinds) - 1)
        old_url, moved.peer_port = moved.peer_url, free_port()  # the --initial flags stay
        cluster.restart(len(kinds) - 1)
        (finding,) = objections(FAILED if len(kinds) > 1 else 0)
        assert finding["severity"] == ("problem" if len(kinds) > 1 else "warning")
        assert all(word in finding["text"] for word in (moved.name, old_url, moved.peer_url))
        command = finding["remediation"].split("`")[1].replace("=URL", f"={moved.peer_url}")
        output_of(at, *command.split()[1:])
        assert not objections(0)


@pytest.mark.extended
def test_doctor_reports_restore_by_old_etcdctl_with_a_remedy_that_works(tmp_path: Path) -> None:
    with start_cluster(["kvorum"]) as cluster:
        member, snapshot = cluster.members[0], str(tmp_path / "snapshot.db")
        member.wait_versions()
        output_of(f"--endpoints={member.target}", "snapshot", "save", snapshot)
        cluster.stop(0)
        at = f"--data-dir={member.data_dir}"
        shutil.rmtree(member.data_dir)
        output_of("snapshot", "restore", snapshot, at, client="stock3.4")
        (remedy,) = told(answer_of("doctor", at, code=FAILED), "problem").values()
        assert "again: see `kvorum restore --help`" in remedy
        shutil.rmtree(member.data_dir)
        output_of("snapshot", "restore", snapshot, at)
        assert not told(answer_of("doctor", at), "problem")
        cluster.restart(0)
