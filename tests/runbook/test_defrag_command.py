"""`kvorum defrag`: whole clusters are defragmented by rule, and go on serving meanwhile.

Promise T7: docs/facts/promises.md, "Programs".
"""

import asyncio
import re
import shutil
import signal
import subprocess
from collections.abc import Sequence
from types import SimpleNamespace

import grpc
import pytest

from kvorum.cli.kvorum.program import run
from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.proto.rpc_pb2 import CORRUPT, AlarmRequest, DeleteRangeRequest, MemberAddRequest
from tests.runbook.test_compaction_and_quota import QUOTA_BYTES, fill
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.ops_cli import (
    DEADLINE_S,
    DONE,
    FAILED,
    KVORUM,
    REFUSED,
    STATE,
    WRONG_USE,
    answer_of,
    kvorum,
)
from tests.support.params import extended
from tests.support.programs import run_python, start_program
from tests.support.runbook.writer import Writer
from tests.support.servers import free_port, start_server
from tests.support.waiting import wait_until

RULE = "dbQuotaUsage > 0.8 || dbSize - dbSizeInUse > 1024*1024"
VALUE = b"x" * 100_000


def write_old_revisions(cluster: Cluster, index: int = 0) -> None:
    """Write one large value again and again: 4 MB that a compaction frees."""
    with Calls(cluster.targets[index]) as calls:
        for _ in range(40):
            calls.put(b"large", VALUE)


@pytest.mark.parametrize(
    "kinds",
    [extended(("kvorum",) * 3), extended(("stock3.5",) * 3), ("kvorum3.5", "stock3.5", "stock3.5")],
    ids=["ours", "stock", "mixed"],
)
def test_T7_defrag_with_etcd_defrag_flags_works_under_load(kinds: Sequence[str]) -> None:
    with start_cluster(kinds) as cluster:
        write_old_revisions(cluster)
        leader = cluster.members[cluster.wait_leader()].name
        words = "defrag", f"--endpoints={cluster.endpoints[0]}", "--cluster", "--compaction"
        with Writer(cluster.targets) as writer:
            told = answer_of(*words, "--defrag-rule", RULE)
        assert [one["outcome"] for one in told["members"]] == ["done"] * 3, told
        assert told["members"][-1]["name"] == leader, "the leader is last"
        for one in told["members"]:
            assert one["after_bytes"] < one["before_bytes"] - 1024 * 1024
        cluster.wait_equal_hashes()
        assert writer.acknowledged
        assert not writer.missing(cluster.targets[0])
        again = answer_of(*words, "--defrag-rule", RULE)
        assert [one["outcome"] for one in again["members"]] == ["skipped"] * 3


@pytest.mark.extended
def test_defrag_auto_disalarm_allows_writes_again() -> None:
    with start_cluster(flags=[f"--quota-backend-bytes={QUOTA_BYTES}"]) as cluster:
        fill(cluster.members[0])
        with Calls(cluster.targets[0]) as calls:
            calls.delete_call(
                DeleteRangeRequest(key=b"big/", range_end=b"big0"), timeout=DEADLINE_S
            )
        at = f"--endpoints={cluster.endpoints[0]}"
        flags = ("--cluster", "--compaction=false", "--auto-disalarm")
        kept = answer_of("defrag", at, *flags, code=FAILED)
        assert (kept["alarms_disarmed"], kept["alarms_remaining"] > 0) == (0, True), "still full"
        told = answer_of("defrag", at, "--cluster", env={"ETCD_DEFRAG_AUTO_DISALARM": "true"})
        assert told["alarms_remaining"] == 0
        assert not cluster.status(1).errors
        with Calls(cluster.targets[1]) as calls:
            calls.put(b"new", b"value")


@pytest.mark.parametrize("kind", ["kvorum3.5", extended("stock3.5")])
def test_defrag_move_leader_transfers_leadership(kind: str) -> None:
    with start_cluster([kind] * 3) as cluster:
        leader = cluster.wait_leader()
        told = answer_of("defrag", f"--endpoints={','.join(cluster.endpoints)}", "--move-leader")
        assert told["members"][-1]["name"] == cluster.members[leader].name
        assert cluster.wait_leader() != leader


def test_defrag_refuses_while_member_is_down() -> None:
    with start_cluster() as cluster:
        write_old_revisions(cluster)
        at = f"--endpoints={cluster.endpoints[0]}"
        due = kvorum("defrag", at, "--cluster", "--compaction", "--dry-run")
        assert due.stdout.startswith("would be defragmented: ")
        assert re.search(r"would compact up to revision \d+; older revisions are lost", due.stderr)
        cluster.kill(2)
        cluster.wait_leader()
        before = cluster.status(0)
        refused = kvorum("defrag", at)
        assert refused.returncode == REFUSED
        assert "m3 is unreachable" in refused.stderr
        after = cluster.status(0)
        assert after.raftIndex == before.raftIndex + 1, "only the listing of the alarms"
        assert after.dbSize >= before.dbSize, "the last writes may reach the file in between"
        dead = kvorum("defrag", f"--endpoints={cluster.endpoints[0]},{cluster.endpoints[2]}")
        assert f"{cluster.endpoints[2]} is unreachable: connection refused" in dead.stderr


def test_defrag_usage_errors_change_nothing() -> None:
    with start_cluster(["kvorum"]) as cluster:
        at = f"--endpoints={cluster.endpoints[0]}"
        for flags, reason in (
            (["--defrag-rule=dbSize >"], "unexpected end of the expression"),
            (["--disalarm-threshold=80"], "must be between 0 and 1"),
            (["now"], "unexpected argument 'now'"),
        ):
            done = kvorum("defrag", at, *flags)
            assert (done.returncode, reason in done.stderr) == (WRONG_USE, True), done.stderr
        wrong = kvorum("defrag", at, env={"ETCD_DEFRAG_CLUSTER": "perhaps"})
        assert wrong.returncode == WRONG_USE
        assert "ETCD_DEFRAG_CLUSTER" in wrong.stderr
        assert cluster.status(0).header.revision == 1
        assert kvorum("defrag", at).returncode == DONE


@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_defrag_rule_without_quota_sees_no_usage(kind: str) -> None:
    with start_cluster([kind], flags=["--quota-backend-bytes=-1"]) as cluster:
        at = f"--endpoints={cluster.endpoints[0]}"
        (told,) = answer_of("defrag", at, "--defrag-rule=dbQuotaUsage > 0")["members"]
        assert told["outcome"] == "skipped"
        (told,) = answer_of(
            "defrag", at, "--defrag-rule=dbQuotaUsage > 0", "--etcd-storage-quota-bytes=1000"
        )["members"]
        assert told["outcome"] == "done"


@pytest.mark.parametrize("kind", ["kvorum3.5", extended("stock3.5")])
def test_defrag_skips_learner(kind: str) -> None:
    with start_cluster([kind]) as cluster:
        port = free_port()
        request = MemberAddRequest(peerURLs=[f"http://127.0.0.1:{port}"], isLearner=True)
        with Calls(cluster.targets[0]) as calls:
            calls.member_add_call(request, timeout=DEADLINE_S)
        learner = cluster.add_server(kind, state="existing", peer_port=port)
        cluster.start(learner)
        at = f"--endpoints={cluster.endpoints[0]}"
        wait_until(
            lambda: kvorum("defrag", at, "--cluster", "--dry-run").returncode == DONE,
            "the learner serves",
            interval_s=0.3,
        )
        told = answer_of("defrag", at, "--cluster")["members"]
        assert {one["name"]: one["outcome"] for one in told} == {"m1": "done", "m2": "skipped"}


@pytest.mark.extended
def test_defrag_can_be_killed_and_rerun() -> None:
    with start_cluster() as cluster:
        write_old_revisions(cluster)
        words = "defrag", f"--endpoints={cluster.endpoints[0]}", "--cluster", "--compaction"
        with Writer(cluster.targets) as writer:
            for text in ("compacted", "defragmenting", "defragmented"):
                with start_program(*KVORUM, *words, stderr=subprocess.PIPE, text=True) as process:
                    assert any(text in line for line in process.stderr)
            told = answer_of(*words)
        assert [one["outcome"] for one in told["members"]] == ["done"] * 3
        cluster.wait_equal_hashes()
        assert not writer.missing(cluster.targets[0])


async def test_defrag_discards_history_only_on_request() -> None:
    with start_server() as server:
        at = f"--endpoints={server.client_url}"
        async with Client([server.client_url]) as client:
            for _ in range(20):
                await client.kv.put(b"large", VALUE)
            for flags in ([], ["--auto-disalarm"], ["--keep-revisions=1", "--compaction=false"]):
                done = kvorum("defrag", at, *flags)
                assert done.returncode == DONE
                assert "nothing was compacted, so any old revisions still take" in done.stderr
                assert (await client.kv.get(b"large", revision=2)).kvs
            done = kvorum("defrag", at, env={"ETCD_DEFRAG_KEEP_REVISIONS": "0"})
            assert "compacted up to revision 21" in done.stderr
            assert "compact" not in kvorum("defrag", at).stderr, "the file is small"


async def test_keep_revisions_keeps_history() -> None:
    with start_server() as server:
        at = f"--endpoints={server.client_url}"
        async with Client([server.client_url]) as client:
            for _ in range(9):
                await client.kv.put(b"key", b"")
            assert "compact" not in kvorum("defrag", at, "--keep-revisions=10").stderr
            told = kvorum("defrag", at, "--keep-revisions=3").stderr
            assert "compact up to revision 7; older revisions are lost" in told
            assert (await client.kv.get(b"key", revision=7)).kvs
            with pytest.raises(CompactedError):
                await client.kv.get(b"key", revision=6)


@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
async def test_repeated_physical_compaction_is_rejected_after_the_deletes(kind: str) -> None:
    flags = ["--compaction-batch-limit=1", "--compaction-sleep-interval=20ms"]
    with start_cluster([kind], flags=flags) as cluster:
        (server,) = cluster.members
        async with Client([server.client_url]) as client:
            for _ in range(50):
                revision = (await client.kv.put(b"key", b"")).header.revision
            await client.kv.compact(revision)
            with pytest.raises(CompactedError):
                await client.kv.compact(revision, physical=True, timeout_s=DEADLINE_S)
        server.wait_log("finished scheduled compaction", deadline_s=0)


def test_skipped_cluster_check_still_checks_the_endpoints() -> None:
    with start_cluster() as cluster:
        at, skip = f"--endpoints={cluster.endpoints[0]}", "--skip-healthcheck-cluster-endpoints"
        cluster.kill(2)
        cluster.wait_leader()
        assert answer_of("defrag", at, skip)["members"][0]["outcome"] == "done"
        members = answer_of("defrag", at, skip, "--cluster", code=FAILED)["members"]
        assert sorted(member["outcome"] for member in members) == ["done", "done", "failed"]
        with grpc.insecure_channel(cluster.targets[0]) as channel:
            member_id = cluster.status(0).header.member_id
            request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member_id, alarm=CORRUPT)
            alarm = channel.unary_unary("/etcdserverpb.Maintenance/Alarm")
            alarm(request.SerializeToString(), timeout=DEADLINE_S)
        done = kvorum("defrag", at, skip)
        assert (done.returncode, "m1 has an active CORRUPT alarm" in done.stderr) == (
            REFUSED,
            True,
        )


INTERRUPTED_DEFRAG = """
import asyncio, runpy, signal
from kvorum.ops.maintenance import defrag
async def press_ctrl_c(*_):
    signal.raise_signal(signal.SIGINT)
    await asyncio.Event().wait()
defrag._wait_serving = press_ctrl_c
runpy.run_module("kvorum.cli.kvorum", run_name="__main__")
"""


def test_interrupted_defrag_says_how_to_resume() -> None:
    with start_server() as server:
        words = ("defrag", f"--endpoints={server.target}")
        done = run_python("-c", INTERRUPTED_DEFRAG, *words, env=STATE)
        assert done.returncode == -signal.SIGINT
        assert done.stderr.endswith("until you run the same command again\n")
        assert kvorum(*words).returncode == DONE


@pytest.mark.extended
def test_loss_of_all_data_during_the_pause_is_found(tmp_path, monkeypatch, capfd) -> None:
    def lose_everything():
        for index, member in enumerate(cluster.members):
            cluster.kill(index)
            shutil.rmtree(member.data_dir)
        cluster.start()
        cluster.wait_healthy()

    pause = SimpleNamespace(sleep=lambda _: asyncio.to_thread(lose_everything))
    monkeypatch.setattr("kvorum.ops.maintenance.defrag.asyncio", pause)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with start_cluster() as cluster:
        write_old_revisions(cluster)
        at = f"--endpoints={cluster.endpoints[0]}"
        assert run(["defrag", at, "--cluster", "--wait-between-defrags=1s"]) == FAILED
    told = capfd.readouterr().err
    assert ("data is lost" in told, told.count("defragmenting")) == (True, 1), told
