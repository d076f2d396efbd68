"""`kvorum upgrade run` exchanges processes, units and static Pods itself, and goes back."""

from pathlib import Path

import pytest

from kvorum.ops.upgrade.process_lookup import find_process
from tests.runbook.kubelet import Kubelet
from tests.runbook.test_interrupted_commands import UPGRADES
from tests.runbook.test_upgrade_command import move
from tests.support.background import background_runs
from tests.support.cluster import command_of, start_cluster
from tests.support.commands import is_well
from tests.support.crictl import Crictl, image
from tests.support.ops_cli import FAILED, STATE, WRONG_USE, answer_of, kvorum
from tests.support.runbook.endpoints import at
from tests.support.runbook.local_upgrade import local_cluster, upgrade
from tests.support.runbook.machine import start_machine
from tests.support.runbook.writer import Writer
from tests.support.stock import ALONE_FLAGS, require_stock_34, require_stock_35
from tests.support.waiting import wait_until


@pytest.fixture
def broken(tmp_path: Path) -> Path:
    """A program that tells the right version, and does not serve."""
    path = tmp_path / "etcd"
    path.write_text("#!/bin/sh\necho etcd Version: 3.5.0\n")
    path.chmod(0o755)
    return path


@pytest.mark.extended
def test_local_upgrade_checks_all_processes_before_replacing_them() -> None:
    with local_cluster(["kvorum3.4", "stock3.4", "stock3.4"]) as cluster:
        words, program = upgrade(cluster), f"--binary={require_stock_35().etcd}"
        for flags, told in (
            ([program], "need --local"),
            (["--local"], "--binary must name the etcd of 3.5"),
            (["--local", f"--binary={require_stock_34().etcd}"], "is not etcd 3.5"),
        ):
            done = kvorum(*words, *flags)
            assert (done.returncode, told in done.stderr) == (WRONG_USE, True), done.stderr
        here = answer_of(*words, "--local", program, "--dry-run")["local"]
        assert all(f"process {one.pid} " in here[one.name] for one in cluster.members)
        assert cluster.running() == [0, 1, 2]
        assert answer_of(*words, "--local", program)["problems"] == []
        assert [cluster.status(index).version for index in range(3)] == [
            "3.5.37",
            "3.5.37",
            "3.5.37",
        ]


def test_local_upgrade_restarts_kvorum_with_the_new_emulated_version() -> None:
    with local_cluster(["kvorum3.5"]) as cluster:
        words, (member,) = [*upgrade(cluster, "3.6"), "--local"], cluster.members
        assert f"process {member.pid} " in answer_of(*words, "--dry-run")["local"]["m1"]
        assert cluster.running() == [0]
        assert answer_of(*words)["problems"] == []
        assert cluster.status(0).version.startswith("3.6.")


def test_upgrade_resumed_after_last_restart_keeps_its_version(tmp_path: Path) -> None:
    with local_cluster(["kvorum3.5"]) as cluster, background_runs(tmp_path) as begin:
        words, (member,) = (
            ["upgrade", "run", at(cluster), f"--backup={tmp_path}/b"],
            cluster.members,
        )
        run = begin(*words)
        assert run.wait_for_output("m1: stop it, and start"), run.text
        name = f"kvorum-journal-{cluster.status(0).header.cluster_id:x}.json"
        journal = Path(STATE["XDG_STATE_HOME"], "kvorum/journals", name)
        wait_until(lambda: "is_restarting" in journal.read_text(), "the restart is in the journal")
        run.kill()
        member.extra_flags = ["--emulated-version=3.6", *ALONE_FLAGS]
        cluster.restart(0)
        cluster.wait_version(0, "3.6")
        assert answer_of(*words, "--local")["moved"] == []
        assert cluster.status(0).version.startswith("3.6.")


@pytest.mark.soak
def test_local_upgrade_rolls_back_failed_process(broken: Path) -> None:
    with local_cluster(["stock3.4"]) as cluster:
        done = kvorum(*upgrade(cluster), "--local", f"--binary={broken}", "--wait=3s")
        assert (done.returncode, "It was rolled back" in done.stderr) == (FAILED, True), done.stderr
        assert cluster.status(0).version.startswith("3.4.")


@pytest.mark.soak
@pytest.mark.parametrize("kinds", UPGRADES.values(), ids=UPGRADES)
def test_local_upgrade_kill_leaves_no_member_stopped(kinds: list[str], tmp_path: Path) -> None:
    """It is killed at the backup, and at each stop: one member goes up, back, and then all up."""
    old, new = ("3.5", "3.6") if kinds[0] == "kvorum3.5" else ("3.4", "3.5")
    with local_cluster(kinds) as cluster, background_runs(tmp_path) as begin:
        headers = [cluster.status(index).header for index in range(3)]

        def processes() -> list[object]:
            return [find_process(one.cluster_id, one.member_id) for one in headers]

        def are_well() -> bool:
            return all(is_well(one.host, one.client_port) for one in cluster.members)

        with Writer(cluster.endpoints) as writer:
            for number, version in enumerate((new, new, old, new, new, new)):
                (program,), _ = command_of(f"stock{version}")
                words = [*upgrade(cluster, version), "--local", f"--binary={program}"]
                before, run = processes(), begin(*words)
                assert run.wait_for_output(
                    "local member: will" if number else "saving a snapshot"
                ), run.text
                if number:
                    wait_until(lambda before=before: processes() != before, "a member stops")
                run.kill()
                wait_until(are_well, "all members serve")
            begin(*words).wait_done()
        assert all(cluster.status(index).version.startswith(new) for index in range(3))
        cluster.wait_equal_hashes()
        assert writer.acknowledged
        assert not writer.missing(cluster.targets[0])


@pytest.mark.extended
@pytest.mark.parametrize(
    ("kind", "starts"),
    [
        ("stock3.4", True),
        ("kvorum3.4", True),
        pytest.param("stock3.4", False, marks=pytest.mark.soak),
    ],
)
def test_local_upgrade_rewrites_static_pod_manifest(
    kind: str, starts: bool, tmp_path: Path
) -> None:
    with local_cluster([kind]) as cluster, background_runs(tmp_path) as begin:
        kubelet = Kubelet(cluster, kind, tmp_path)
        crictl = Crictl(tmp_path / "bin", registry={"stock3.5": image(tags=("etcd:3.5.37",))})
        flags = [
            *kubelet.checked_flags,
            "--image=stock3.5",
            "--wait=100s" if starts else "--wait=10s",
        ]
        kubelet.stop_pod(run := begin(*upgrade(cluster), *flags, env=kubelet.env | crictl.env))
        kubelet.delete_mirror_pod(run)
        if not starts:
            wait_until(lambda: kubelet.container["image"] == kind, "the old manifest")
        kubelet.start_pod()
        assert run.wait_for_output("m1 runs 3.5" if starts else "It was rolled back"), run.text


@pytest.mark.extended
@pytest.mark.parametrize(
    "kind", ["stock3.4", "kvorum", pytest.param("broken", marks=pytest.mark.soak)]
)
def test_local_upgrade_adds_systemd_drop_in(kind: str, broken: Path, tmp_path: Path) -> None:
    old = (
        "/opt/kvorum/bin/etcd --emulated-version=3.4"
        if kind == "kvorum"
        else require_stock_34().etcd
    )
    new = broken if kind == "broken" else require_stock_35().etcd
    unit = tmp_path / "member.service"
    unit.write_text(
        f'[Service]\nType=notify\nRestart=always\nEnvironment="MORE={" ".join(ALONE_FLAGS)}"\n'
        f"ExecStart={old} \\\n  --data-dir=/var/lib/etcd $MORE\n"
    )
    with start_machine(tmp_path / "log") as machine:
        done = machine.run(
            f"cd /var; cp {unit} /etc/systemd/system; systemctl start member\n"
            f"kvorum upgrade run --local --binary={new} --wait={3 if kind == 'broken' else 60}s"
        )
        text = machine.run("systemctl is-active member; systemctl cat member").stdout
    told, count = ("It was rolled back", 1) if kind == "broken" else ("default runs 3.5", 2)
    assert told in done.stdout, done.stdout
    assert text.count("$MORE") == count, text


@pytest.mark.soak
def test_local_upgrade_as_root_keeps_process_user(tmp_path: Path) -> None:
    with start_machine(tmp_path / "log") as machine:
        done = machine.run(
            f"cd /var/tmp; cp {require_stock_34().etcd} old; cp {require_stock_35().etcd} new\n"
            "ETCD_NAME=mine setpriv --reuid=77 --regid=78 --clear-groups ./old >log 2>&1 &\n"
            "etcdctl --dial-timeout=30s --command-timeout=30s put key value\n"
            "kvorum upgrade run --local --binary=./new --wait=30s\n"
            "stat --format=%u:%g /proc/$(pidof new); etcdctl get key --print-value-only"
        )
    assert {"77:78", "value"} <= set(done.stdout.splitlines()), done.stdout


def test_upgrade_runs_restart_command(tmp_path: Path) -> None:
    with start_cluster(["kvorum3.4"]) as cluster, background_runs(tmp_path) as begin:
        done = kvorum(*upgrade(cluster), "--restart-command=exit 7")
        assert (done.returncode, "exited with 7 for m1" in done.stderr) == (FAILED, True)
        run = begin(*upgrade(cluster), "--restart-command=echo please move $MEMBER")
        assert run.wait_for_output("please move m1"), run.text
        move(cluster, "m1", "3.5")
        run.wait_done()
