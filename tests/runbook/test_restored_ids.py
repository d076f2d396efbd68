"""No member of the old cluster is accepted by a restored or recovered one."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.ops.operation.checks import Checks
from kvorum.ops.recovery.survivor import Survivor
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.calls import Calls
from tests.support.cluster import start_cluster, start_member
from tests.support.ops_cli import WRONG_USE, answer_of, kvorum
from tests.support.servers import Server, free_port
from tests.support.waiting import wait_until

PEERS = {"m1": "http://127.0.0.1:1", "m2": "http://127.0.0.1:2"}
INITIAL_CLUSTER = f"--initial-cluster=m1={PEERS['m1']},m2={PEERS['m2']}"


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("store")


@pytest.fixture(scope="module")
def source(store: Path) -> Iterator[Server]:
    """A stopped member with a backup in `store`."""
    with start_member("kvorum") as member:
        with Calls(member.target) as calls:
            calls.put(b"key", b"value")
        answer_of("backup", "--once", f"--store={store}", f"--endpoints={member.target}")
        member.terminate()
        yield member


def cluster_id_of(data_dir: Path) -> str:
    return f"{Survivor.read(data_dir, None, Checks(print)).cluster_id:x}"


def test_restore_without_token_gets_new_ids_each_time(
    source: Server, store: Path, tmp_path: Path
) -> None:
    ids = {cluster_id_of(source.data_dir)}
    for name in "ab":
        flags = (f"--store={store}", f"--data-dir={tmp_path / name}", "--all-members")
        told = answer_of("restore", *flags)
        assert [cluster_id_of(Path(path)) for path in told["created"]] == [told["cluster_id"]]
        ids.add(told["cluster_id"])
    assert len(ids) == 3


@pytest.mark.extended
def test_restore_of_one_kubernetes_member_asks_for_the_bump_before_any_step(
    source: Server, store: Path
) -> None:
    flags = ("--name=m1", f"--initial-advertise-peer-urls={PEERS['m1']}", INITIAL_CLUSTER)
    done = kvorum("restore", f"--store={store}", "--data-dir=new", "--kubernetes", *flags)
    assert (done.returncode, "1/7" in done.stderr) == (WRONG_USE, False)
    assert len(re.findall(r" --kubernetes .* --bump-revision=\d{14}\b", done.stderr)) == 2


@pytest.mark.extended
def test_restore_with_token_of_source_keeps_ids_and_warns(source: Server, tmp_path: Path) -> None:
    done = kvorum(
        "restore",
        f"--from-data-dir={source.data_dir}",
        f"--data-dir={tmp_path}",
        f"--initial-cluster=default={source.peer_url}",
        f"--initial-advertise-peer-urls={source.peer_url}",
        "--initial-cluster-token=etcd-cluster",
    )
    assert "warning: that is the source's ID" in done.stderr
    assert cluster_id_of(tmp_path) == cluster_id_of(source.data_dir)


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_recover_quorum_rejects_members_that_survivor_never_knew(kind: str, tmp_path: Path) -> None:
    with start_cluster([kind]) as cluster, background_runs(tmp_path) as begin:
        survivor, at = cluster.members[0], f"--endpoints={cluster.endpoints[0]}"
        with Calls(survivor.target) as calls:
            calls.put(b"key", b"before")
        cluster.stop(0)
        shutil.copytree(survivor.data_dir, tmp_path / "lagging")
        cluster.restart(0)
        for name in ("m2", "m3"):
            urls = [f"--{who}-url=http://127.0.0.1:{free_port()}" for who in ("peer", "client")]
            run = begin("member", "add", name, *urls, at)
            start_with_printed_flags(cluster, kind, run.command_of(name))
            run.wait_done()
        for index in (1, 2, 1):  # their term ends above the recovered member's
            cluster.move_leader(index)
        for index in range(3):
            cluster.kill(index)
        shutil.rmtree(survivor.data_dir)
        shutil.move(tmp_path / "lagging", survivor.data_dir)
        answer_of("recover-quorum", f"--data-dir={survivor.data_dir}")
        cluster.restart(0)
        with Calls(survivor.target) as calls:
            calls.put(b"key", b"recovered")
            term = cluster.status(0).raftTerm
            for index in (1, 2):
                cluster.restart(index, wait=False)
            cluster.wait_healthy(1, 2)
            with Calls(cluster.targets[1]) as old:
                old.put(b"key", b"old cluster")
            cluster.wait_log(0, "for another member" if kind == "kvorum" else "mismatch")
            assert (calls.get(b"key").kvs[0].value, cluster.status(0).raftTerm) == (
                b"recovered",
                term,
            )


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["kvorum", "stock3.5", "stock3.6"])
def test_recover_quorum_makes_returning_majority_exit(kind: str) -> None:
    with start_cluster([kind] * 3) as cluster:
        with Calls(cluster.targets[0]) as calls:
            calls.put(b"key", b"value")
        cluster.wait_equal_hashes()
        old_id = cluster.status(0).header.member_id
        for index in range(3):
            cluster.stop(index)
        told = answer_of("recover-quorum", f"--data-dir={cluster.members[0].data_dir}")
        cluster.restart(0)
        assert old_id != cluster.status(0).header.member_id == int(told["member_id"], 16)
        for index in (1, 2):
            cluster.restart(index, wait=False)
        wait_until(lambda: cluster.running() == [0], "the old members have exited")
