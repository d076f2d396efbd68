"""Comparing the members' data: damage is found, and nobody is accused who holds what he should."""

from collections.abc import Callable
from contextlib import suppress

import pytest
from grpc import RpcError

from kvorum.mvcc.compaction import STEP_ROWS
from kvorum.mvcc.keyvalue import key_of
from kvorum.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest, HashKVRequest, TxnRequest
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import KEY
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.commands import etcdctl, output_of
from tests.support.servers import Server
from tests.support.waiting import wait_until

CHECKED = "finished peer corruption check"


def damage(member: Server, key: bytes) -> None:
    """Change a value in the database of a member that does not run."""
    with Backend.open(member.data_dir / "member" / "snap" / "db") as database:
        for rows in database.scan(KEY):
            for row, stored in rows:
                if key_of(stored) == key:
                    database.put(KEY, row, stored.replace(b"sound", b"wrong"))


def hash_of(target: str) -> int:
    with Calls(target) as calls:
        return int(calls.hash_kv_call(HashKVRequest()).hash)


def checks_count(cluster: Cluster) -> int:
    return sum(member.log_text().count(CHECKED) for member in cluster.members)


def more_checks(cluster: Cluster, count: int) -> Callable[[], bool]:
    """Whether so many more comparisons have been made than at the call."""
    before = checks_count(cluster)
    return lambda: checks_count(cluster) >= before + count


def test_periodic_corrupt_check_names_damaged_member() -> None:
    with start_cluster(flags=["--corrupt-check-time=200ms"]) as cluster:
        with Calls(cluster.targets[0]) as calls:
            for number in range(10):
                calls.put(b"key%d" % number, b"sound")
        at = f"--endpoints={cluster.targets[0]}"
        wait_until(more_checks(cluster, 2), "members are compared")
        assert output_of(at, "alarm", "list") == ""
        away = (cluster.wait_leader() + 1) % 3
        member_id = cluster.status(away).header.member_id
        cluster.stop(away)
        damage(cluster.members[away], b"key7")
        cluster.restart(away, wait=False)
        alarm = f"memberID:{member_id} alarm:CORRUPT"
        wait_until(lambda: alarm in output_of(at, "alarm", "list"), "the alarm", interval_s=0.2)
        refused = etcdctl(at, "put", "key", "value")
        assert "etcdserver: corrupt cluster" in refused.stderr


def test_initial_corrupt_check_stops_damaged_member() -> None:
    with start_cluster(flags=["--feature-gates=InitialCorruptCheck=true"]) as cluster:
        with Calls(cluster.targets[0]) as calls:
            for number in range(10):
                calls.put(b"key%d" % number, b"sound")
        cluster.wait_equal_hashes()
        cluster.stop(2)
        damage(cluster.members[2], b"key7")
        cluster.restart(2, wait=False)
        assert cluster.members[2].wait_exit() != 0
        cluster.members[2].wait_log("found data inconsistency with peers")
        cluster.members[1].log_path.unlink()
        cluster.restart(1)
        cluster.wait_log(1, "initial corruption checking passed")


def test_compact_hash_check_raises_alarm() -> None:
    flags = ["--experimental-compact-hash-check-enabled", "--compact-hash-check-time=1s"]
    with start_cluster(flags=flags) as cluster:
        cluster.move_leader(0)
        at = f"--endpoints={cluster.targets[0]}"
        output_of(at, "put", "key", "sound")
        cluster.wait_equal_hashes()
        cluster.stop(2)
        damage(cluster.members[2], b"key")
        cluster.restart(2)
        for number in range(3):
            output_of(at, "put", "other", str(number))
        output_of(at, "compaction", "4")
        wait_until(lambda: "CORRUPT" in str(cluster.status(0).errors), "there is no alarm")
        text = "Detected compaction hash mismatch"
        wait_until(lambda: any(text in member.log_text() for member in cluster.members))


@pytest.mark.parametrize("leader", ["stock3.6"])
def test_compact_hash_check_of_the_leader_alone_accuses_only_a_member_that_differs(leader) -> None:
    """Without the feature gate, a follower hashes its compactions once the leader has asked."""
    check = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=200ms"]
    kinds = (leader, "kvorum", "kvorum")
    with (
        start_cluster(kinds, flags_of=lambda index, _: [] if index else check) as cluster,
        Calls(cluster.targets[0]) as calls,
    ):

        def compact_again() -> None:
            calls.put(b"other", b"")
            calls.compact(calls.revision())

        def is_confirmed() -> bool:
            compact_again()
            return "successfully checked hash on whole cluster" in cluster.members[0].log_text()

        cluster.move_leader(0)
        calls.put(b"key", b"sound")
        wait_until(is_confirmed, "the followers' hashes", interval_s=0.2)
        assert not cluster.status(0).errors
        member_id = cluster.status(2).header.member_id
        cluster.stop(2)
        damage(cluster.members[2], b"key")
        cluster.restart(2)

        def has_alarm() -> bool:
            with suppress(RpcError):  # the alarm refuses writes
                compact_again()
            return bool(cluster.status(0).errors)

        wait_until(has_alarm, "the alarm", interval_s=0.2)
        alarms = output_of(f"--endpoints={cluster.targets[0]}", "alarm", "list")
        assert alarms.split() == [f"memberID:{member_id}", "alarm:CORRUPT"]


def test_corrupt_check_ignores_unfinished_compaction() -> None:
    """With no key alive, the rows that are still to be removed count in the hashes."""
    slow = ["--compaction-batch-limit=1", "--compaction-sleep-interval=1h"]
    with start_cluster(
        flags=["--corrupt-check-time=200ms", "--feature-gates=InitialCorruptCheck=true"],
        flags_of=lambda index, _: slow if index == 2 else [],
    ) as cluster:
        with Calls(cluster.targets[2]) as calls:
            for first in range(0, STEP_ROWS + 100, 100):
                puts = [{"request_put": {"key": b"key%d" % (first + at)}} for at in range(100)]
                calls.txn_call(TxnRequest(success=puts))
            everything = DeleteRangeRequest(key=b"\0", range_end=b"\0")
            revision = calls.delete_call(everything).header.revision
            calls.compact_call(CompactionRequest(revision=revision))
            # As a periodic check may. It runs the compaction's first step, with STEP_ROWS deletes.
            calls.hash_kv_call(HashKVRequest(revision=revision))
        for index in (0, 1):
            cluster.wait_log(index, "finished scheduled compaction")
        wait_until(more_checks(cluster, 5), "members are compared")
        assert len({hash_of(target) for target in cluster.targets}) == 2
        cluster.restart(2)
        wait_until(more_checks(cluster, 5), "members are compared")
        at = f"--endpoints={cluster.targets[0]}"
        assert output_of(at, "alarm", "list") == ""
        assert output_of(at, "put", "key", "value") == "OK\n"
