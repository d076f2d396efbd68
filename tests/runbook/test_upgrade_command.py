"""`kvorum upgrade`: what is in the way is named; members move one at a time, and back."""

from pathlib import Path

from kvorum.datadir.status import snapshot_status
from tests.runbook.test_upgrade_notes import put_v2
from tests.support.background import Run, background_runs
from tests.support.cluster import Cluster, start_cluster
from tests.support.ops_cli import FAILED, REFUSED, answer_of, kvorum
from tests.support.runbook.endpoints import at
from tests.support.runbook.writer import Writer
from tests.support.waiting import wait_until


def test_upgrade_check_names_blockers(tmp_path: Path) -> None:
    with start_cluster(["stock3.5.1"], flags=["--enable-v2"]) as cluster:
        told = answer_of("upgrade", "check", at(cluster), code=FAILED)
        assert (told["to"], told["members"]) == ("3.6", ["m1"])
        problems = [one["problem"] for one in told["findings"] if one["blocks"]]
        assert problems == [
            "it runs 3.5.1, which cannot be safely upgraded to 3.6",
            "3.6 does not start with --enable-v2",
        ]
        backup = tmp_path / "backup"
        refused = kvorum("upgrade", "run", at(cluster), f"--backup={backup}")
        assert refused.returncode == REFUSED
        assert not backup.exists()
        told = answer_of("upgrade", "check", at(cluster), "--to=3.7", code=FAILED)
        assert told["findings"][1]["problem"] == "3.5 to 3.7 skips a minor version"


def test_upgrade_check_finds_v2_data_in_snapshot_and_wal() -> None:
    with start_cluster(["stock3.5.1"], flags=["--enable-v2", "--snapshot-count=5"]) as cluster:
        (member,) = cluster.members
        for key in "abcd":
            put_v2(member, key, "value")
        told = kvorum("upgrade", "check", at(cluster)).stdout
        assert "blocker: 3.6 does not start with v2 data: 4 keys (/a, /b, /c, /d)" in told
        cluster.stop(0)
        assert list(member.data_dir.rglob("*.snap"))
        assert "v2 keys, and it has 4" in kvorum("doctor", f"--data-dir={member.data_dir}").stdout


def move(cluster: Cluster, name: str, version: str) -> None:
    """Exchange the program of a member."""
    index = int(name.removeprefix("m")) - 1
    member = cluster.members[index]
    kept = [flag for flag in member.extra_flags if not flag.startswith("--emulated-version")]
    member.extra_flags = [*kept, f"--emulated-version={version}"]
    cluster.restart(index)


def next_member(run: Run, version: str, moved: list[str]) -> str:
    """Who is asked to move next."""
    for name in ("m1", "m2", "m3"):
        if name not in moved and f"{name}: stop it, and start {version}" in run.text:
            return name
    return ""


def follow(run: Run, cluster: Cluster, version: str, count: int) -> list[str]:
    """Do what a run asks for, until `count` members have moved."""
    moved: list[str] = []
    while len(moved) < count:
        name = wait_until(lambda: next_member(run, version, moved), lambda: run.text)
        move(cluster, name, version)
        moved.append(name)
        assert run.wait_for_output(f"{name} runs {version}"), run.text
    return moved


def test_upgrade_run_moves_members_one_at_a_time_and_back(tmp_path: Path) -> None:
    with (
        start_cluster(["kvorum3.5"] * 3) as cluster,
        Writer(cluster.endpoints, follow_members=True) as writer,
        background_runs(tmp_path) as begin,
    ):
        (tmp_path / "backup").write_text("junk")
        words = ["upgrade", "run", at(cluster), f"--backup={tmp_path / 'backup'}"]
        run = begin(*words, "--to=3.6")
        (first,) = follow(run, cluster, "3.6", 1)
        run.kill()
        back = begin(*words, "--to=3.5")
        assert follow(back, cluster, "3.5", 1) == [first]
        back.wait_done()

        leader = f"m{cluster.wait_leader() + 1}"
        run = begin(*words, "--to=3.6")
        assert follow(run, cluster, "3.6", 3)[-1] == leader
        run.wait_done()
        assert (tmp_path / "backup").read_text() == "junk"
        backups = [tmp_path / f"backup-{number}" for number in (2, 3, 4)]
        assert all(snapshot_status(path).total_keys for path in backups)
        assert "already exists (" in run.text
        assert "restart the same binary with --emulated-version=3.6" in run.text
        assert answer_of("upgrade", "check", at(cluster), "--to=3.6")["members"] == []

        writer.close()
        cluster.wait_equal_hashes()
        assert not writer.missing(cluster.targets[0])
