"""Each command is killed at five points, and run again: no write is lost, the cluster is whole.

`member replace` is in test_member_changes.py, `defrag` in test_defrag_command.py, and `backup` in
test_backup_service.py.
"""

import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvorum.proto.rpc_pb2 import DeleteRangeRequest
from tests.runbook.test_defrag_command import write_old_revisions
from tests.runbook.test_member_changes import KINDS, new_flags
from tests.support.background import Run, background_runs, start_with_printed_flags
from tests.support.backups import keys_in
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.commands import own_address
from tests.support.ops_cli import answer_of
from tests.support.robustness.replacing import change_program
from tests.support.runbook.endpoints import at
from tests.support.runbook.writer import Writer

pytestmark = pytest.mark.soak
POINTS = 5
Begin = Callable[..., Run]

each_kind = pytest.mark.parametrize("kinds", KINDS.values(), ids=KINDS)


@contextmanager
def under_load(kinds: list[str], folder: Path) -> Iterator[tuple[Cluster, Writer, Begin]]:
    """A cluster that is written to; in the end nothing of it is lost, and all members agree."""
    with (
        start_cluster(kinds) as cluster,
        Writer(cluster.endpoints, follow_members=True) as writer,
        background_runs(folder) as begin,
    ):
        yield cluster, writer, begin
        writer.close()
        assert writer.acknowledged
        running = cluster.running()
        cluster.wait_equal_hashes(running)
        for index in running:
            assert not writer.missing(cluster.targets[index])


def break_off(begin: Begin, *words: str) -> None:
    """Run a command to its end, and then kill it at as many points of its time."""
    begun_s = time.monotonic()
    begin(*words).wait_done()
    took_s = time.monotonic() - begun_s
    for point in range(1, POINTS + 1):
        run = begin(*words)
        time.sleep(took_s * point / (POINTS + 1))
        run.kill()


@each_kind
def test_member_scale_resumes_after_kill(kinds: list[str], tmp_path: Path) -> None:
    with under_load(kinds, tmp_path) as (cluster, _, begin):
        places = [f"{name}=http://{own_address()}:2380" for name in ("m4", "m5")]
        grow = ["member", "scale", "5", *places, at(cluster)]
        for name, points in {
            "m4": ("add m4", "promote m4"),
            "m5": ("wait until m5", "it has caught up", "promote m5"),
        }.items():
            for number, point in enumerate(points):
                run = begin(*grow)
                if number == 1:
                    start_with_printed_flags(cluster, kinds[1], run.command_of(name))
                run.wait_for_output(point)
                run.kill()
        begin(*grow).wait_done()
        assert len(answer_of("member", "list", at(cluster))["members"]) == 5
        shrink = ["member", "scale", "3", at(cluster)]
        for _ in range(2):
            run = begin(*shrink)
            run.wait_for_output("remove")
            run.kill()
        begin(*shrink).wait_done()
        told = answer_of("member", "list", at(cluster))
        assert (len(told["members"]), told["problems"]) == (3, [])
        left = {one["name"] for one in told["members"]}
        for index, member in enumerate(cluster.members):
            if member.name not in left:
                cluster.kill(index)


@each_kind
def test_member_add_and_remove_resume_after_kill(kinds: list[str], tmp_path: Path) -> None:
    with under_load(kinds, tmp_path) as (cluster, _, begin):
        add = ["member", "add", "m4", *new_flags(), at(cluster)]
        points = ("add m4", "wait until m4", "waiting for it to start", "caught up", "promote m4")
        fourth = -1
        for point in points:
            run = begin(*add)
            if point == "caught up":
                fourth = start_with_printed_flags(cluster, kinds[1], run.command_of("m4"))
            run.wait_for_output(point)
            run.kill()
        begin(*add).wait_done()
        assert len(answer_of("member", "list", at(cluster))["members"]) == 4
        remove = ["member", "remove", "m4", at(cluster)]
        begun_s = time.monotonic()
        begin(*remove, "--dry-run").wait_done()
        took_s = time.monotonic() - begun_s
        for point_s in (took_s * number / (POINTS - 1) for number in range(1, POINTS + 1)):
            run = begin(*remove)
            time.sleep(point_s)
            run.kill()
        if len(answer_of("member", "list", at(cluster))["members"]) == 4:
            begin(*remove).wait_done()
        told = answer_of("member", "list", at(cluster))
        assert ([one["name"] for one in told["members"]], told["problems"]) == (
            ["m1", "m2", "m3"],
            [],
        )
        cluster.kill(fourth)


@each_kind
@pytest.mark.parametrize("command", ["rollback", "undelete"])
def test_keys_rollback_and_undelete_are_atomic_under_kill(
    command: str, kinds: list[str], tmp_path: Path
) -> None:
    keys = {b"app/%d" % number: b"%d" % number for number in range(100)}
    with under_load(kinds, tmp_path) as (cluster, _, begin), Calls(cluster.targets[0]) as calls:

        def present() -> dict[bytes, bytes]:
            return {one.key: one.value for one in calls.get(b"app/", b"app0").kvs}

        for key, value in keys.items():
            calls.put(key, value)
        which = f"--to-revision={calls.revision()}" if command == "rollback" else "--prefix"
        words = ("keys", command, "app/", which, at(cluster))
        took_s = 0.0
        for point in range(POINTS + 1):  # the first round finds out how long a run takes
            calls.delete_call(DeleteRangeRequest(key=b"app/", range_end=b"app0"))
            run = begin(*words)
            time.sleep(took_s * point / POINTS)
            run.kill()
            assert present() in ({}, keys)
            begun_s = time.monotonic()
            begin(*words).wait_done()
            took_s = took_s or time.monotonic() - begun_s
            assert present() == keys


@each_kind
def test_doctor_kill_leaves_cluster_healthy(kinds: list[str], tmp_path: Path) -> None:
    with under_load(kinds, tmp_path) as (cluster, _, begin):
        break_off(begin, "doctor", at(cluster))
        assert answer_of("doctor", at(cluster))["summary"]["problem"] == 0


@each_kind
def test_recover_quorum_resumes_after_kill(kinds: list[str], tmp_path: Path) -> None:
    with start_cluster(kinds) as cluster, background_runs(tmp_path) as begin:
        with Writer([cluster.endpoints[cluster.wait_leader()]]) as writer:
            write_old_revisions(cluster, cluster.wait_leader())
        cluster.wait_equal_hashes()
        for index in range(3):
            cluster.kill(index)
        survivor = cluster.members[1]
        trial = tmp_path / "trial"
        shutil.copytree(survivor.data_dir, trial)
        begun_s = time.monotonic()
        begin("recover-quorum", f"--data-dir={trial}").wait_done()
        took_s = time.monotonic() - begun_s
        words = ("recover-quorum", f"--data-dir={survivor.data_dir}")
        for point in range(1, POINTS + 1):
            run = begin(*words)
            time.sleep(took_s * point / (POINTS + 1))
            run.kill()
        begin(*words).wait_done()
        cluster.restart(1)
        told = answer_of("member", "list", f"--endpoints={cluster.endpoints[1]}")
        assert ([one["name"] for one in told["members"]], told["problems"]) == (["m2"], [])
        assert writer.acknowledged
        assert not writer.missing(cluster.targets[1])


@each_kind
def test_restore_resumes_after_kill(kinds: list[str], tmp_path: Path) -> None:
    """What a killed restore leaves is no data directory, or a whole one."""
    store, target = tmp_path / "store", tmp_path / "restored"
    store.mkdir()
    with under_load(kinds, tmp_path) as (cluster, writer, begin):
        write_old_revisions(cluster)
        begin("backup", "--once", f"--store={store}", at(cluster)).wait_done()
        words = ["restore", f"--store={store}", f"--work-dir={tmp_path}"]
        begun_s = time.monotonic()
        begin(*words, f"--data-dir={tmp_path / 'trial'}").wait_done()
        took_s = time.monotonic() - begun_s
        for point in range(1, POINTS + 1):
            run = begin(*words, f"--data-dir={target}")
            time.sleep(took_s * point / (POINTS + 1))
            run.kill()
        if not target.exists():  # else the last one was quicker than the others: it is whole
            answer_of(*words, f"--data-dir={target}")
        assert not list(tmp_path.glob("kvorum-backup-*"))
        snapshot = tmp_path / "snapshot.db"
        answer_of("restore", f"--from-data-dir={target}", f"--save-snapshot={snapshot}")
        found = {int(value) for key, value in keys_in(snapshot).items() if b"writer/" in key}
        assert found
        assert found == set(range(1, max(found) + 1)) & set(writer.acknowledged)


UPGRADES = {
    "ours": ["kvorum3.5"] * 3,
    "stock": ["stock3.4"] * 3,
    "mixed": ["kvorum3.4", "stock3.4", "kvorum3.4"],
}


@pytest.mark.parametrize("kinds", UPGRADES.values(), ids=UPGRADES)
def test_upgrade_resumes_after_kill(kinds: list[str], tmp_path: Path) -> None:
    version = "3.6" if kinds[0] == "kvorum3.5" else "3.5"
    with under_load(kinds, tmp_path) as (cluster, _, begin):
        words = ["upgrade", "run", at(cluster), f"--to={version}"]
        words.append(f"--backup={tmp_path / 'backup'}")
        moved: list[str] = []
        while len(moved) < 3:
            run = begin(*words)
            assert run.wait_for_output(f"stop it, and start {version}"), run.text
            (line,) = [one for one in run.text.splitlines() if f"start {version}" in one]
            run.kill()
            name = line.partition(":")[0]
            assert name not in moved
            index = int(name.removeprefix("m")) - 1
            cluster.stop(index)
            change_program(cluster, index, cluster.kinds[index][:-3] + version)
            cluster.restart(index)
            moved.append(name)
            run = begin(*words)
            time.sleep(0.3)
            run.kill()
        begin(*words).wait_done()
        assert answer_of("upgrade", "check", at(cluster), f"--to={version}")["members"] == []
