"""`kvorum member`: members are exchanged under writes, whatever breaks off in between."""

import shlex
import shutil
import signal
from pathlib import Path

import pytest

from kvorum.ops.local.cluster import LocalCluster
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.cluster import start_cluster
from tests.support.commands import output_of
from tests.support.ops_cli import FAILED, REFUSED, WRONG_USE, answer_of, kvorum
from tests.support.params import extended
from tests.support.programs import start_program
from tests.support.runbook.endpoints import at
from tests.support.runbook.writer import Writer
from tests.support.servers import free_port

KINDS = {
    "ours": ["kvorum"] * 3,
    "stock": ["stock3.5"] * 3,
    "mixed": ["kvorum3.5", "stock3.5", "kvorum3.5"],
}


def new_flags() -> list[str]:
    """Where a new member is, on free ports."""
    return [
        f"--peer-url=http://127.0.0.1:{free_port()}",
        f"--client-url=http://127.0.0.1:{free_port()}",
    ]


@pytest.mark.extended
@pytest.mark.parametrize(
    "kinds", [extended(KINDS["ours"]), extended(KINDS["stock"]), KINDS["mixed"]], ids=KINDS
)
def test_member_replace_resumes_after_kill_at_each_step(kinds: list[str], tmp_path: Path) -> None:
    with (
        start_cluster(kinds) as cluster,
        Writer(cluster.endpoints, follow_members=True) as writer,
        background_runs(tmp_path) as begin,
    ):
        cluster.kill(2)
        cluster.wait_leader()
        words = ["member", "replace", "m3", "--name=m4", *new_flags(), at(cluster)]
        started = None
        for point in ("remove m3", "add m4", "wait until m4", "it has started", "promote m4"):
            run = begin(*words)
            if started is None and point == "it has started":
                started = start_with_printed_flags(cluster, kinds[1], run.command_of("m4"))
            run.wait_for_output(point)
            run.kill()
        assert started is not None

        told = answer_of(*words)
        assert told["problems"] == []
        assert {one["name"] for one in told["members"]} == {"m1", "m2", "m4"}
        assert all(one["role"] in {"leader", "follower"} for one in told["members"])
        assert answer_of(*words)["steps"] == []

        writer.wait_written(10)
        writer.close()
        cluster.wait_equal_hashes([0, 1, started])
        assert not writer.missing(cluster.targets[started])


def test_member_replace_of_leader_loses_no_writes(tmp_path: Path) -> None:
    """It stays until its successor votes, and hands over before it goes.

    Two people give the command at the same time.
    """
    with (
        start_cluster(KINDS["mixed"]) as cluster,
        Writer(cluster.endpoints, follow_members=True) as writer,
        background_runs(tmp_path) as begin,
    ):
        leader = cluster.members[cluster.wait_leader()]
        words = ["member", "replace", leader.name, "--name=m4", *new_flags(), at(cluster)]
        runs = [begin(*words), begin(*words)]
        fourth = start_with_printed_flags(cluster, "kvorum3.5", runs[0].command_of("m4"))
        for run in runs:
            run.wait_done()
            assert run.text.index("promote m4") < run.text.index(f"remove {leader.name}")
        assert any(f"transferred leadership from {leader.name} to " in run.text for run in runs)
        writer.close()
        assert not writer.missing(cluster.targets[fourth])


def test_member_replace_reuses_name_and_urls(tmp_path: Path) -> None:
    with start_cluster() as cluster, background_runs(tmp_path) as begin:
        lost = cluster.members[2]
        cluster.kill(2)
        urls = (f"--peer-url={lost.peer_url}", f"--client-url={lost.client_url}")
        unit = tmp_path / "etcd.service"
        words = ["member", "replace", "m3", "--name=m3", *urls, at(cluster)]
        run = begin(*words, "--start=systemd", f"--start-file={unit}")
        assert run.wait_for_output(f"Also written to {unit}")
        run.process.send_signal(signal.SIGINT)
        run.process.wait()
        assert "interrupted: the step 'wait until m3 is started" in run.text
        run = begin(*words)
        lines = unit.read_text().replace("\\\n", "").splitlines()
        (line,) = [one for one in lines if one.startswith("ExecStart=")]
        flags = shlex.split(line.removeprefix("ExecStart="))[1:]
        lost.extra_flags += [one for one in flags if not one.startswith("--data-dir=")]
        shutil.rmtree(lost.data_dir)
        lost.start()
        run.wait_done()
        assert answer_of(*words)["steps"] == []


@pytest.mark.extended
def test_member_commands_with_auth_need_user(tmp_path: Path) -> None:
    with start_cluster(["stock3.6"] * 3) as cluster, background_runs(tmp_path) as begin:
        for words in ("user add root:pw", "user grant-role root root", "auth enable"):
            output_of(at(cluster), *words.split())
        refused = kvorum("member", "list", at(cluster))
        assert (refused.returncode, refused.stderr) == (
            FAILED,
            "Error: etcdserver: user name is empty: authentication is enabled; pass --user\n",
        )
        run = begin("member", "add", "m4", *new_flags(), at(cluster), "--user=root:pw")
        start_with_printed_flags(cluster, "stock3.6", run.command_of("m4"))
        run.wait_done()


@pytest.mark.extended
def test_member_add_works_with_tls(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(4)]
    cluster = LocalCluster(
        tmp_path, size=1, client_ports=ports[:1], peer_ports=ports[1:2], secured=True
    )
    with cluster, background_runs(tmp_path) as begin:
        peer, client = (f"https://127.0.0.1:{port}" for port in ports[2:])
        urls = (f"--peer-url={peer}", f"--client-url={client}", f"--data-dir={tmp_path / 'm2'}")
        run = begin(
            *("member", "add", "m2", *urls, f"--endpoints={cluster.endpoints[0]}"),
            env=cluster.client_variables,
        )
        with start_program(*run.command_of("m2")):
            run.wait_done()


def test_member_commands_refuse_unsafe_changes() -> None:
    with start_cluster() as cluster:
        cluster.kill(2)
        cluster.wait_leader()
        before = answer_of("member", "list", at(cluster), code=FAILED)
        for words, instead in (
            (("remove", "m2"), "first remove or replace the unhealthy members: m3"),
            (("add", "m4", *new_flags()), "`kvorum member replace m3 --name=m3 "),
            (("replace", "m2", "--name=m4", *new_flags()), "`kvorum member replace m3 --name=m3 "),
        ):
            done = kvorum("member", *words, at(cluster))
            assert done.returncode == REFUSED, done.stderr
            assert instead in done.stderr
        assert kvorum("member", "remove", "m9", at(cluster)).returncode == WRONG_USE
        assert kvorum("member", "add", at(cluster)).returncode == WRONG_USE
        words = ("member", "replace", "m3", "--name=m4", *new_flags(), at(cluster), "--dry-run")
        told = answer_of(*words)
        assert len(told["steps"]) == 4
        after = answer_of("member", "list", at(cluster), code=FAILED)
        assert [one["id"] for one in after["members"]] == [one["id"] for one in before["members"]]
