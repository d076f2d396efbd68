"""What is acknowledged is applied by every member and by a restart, whatever its form was."""

from kvorum.proto.rpc_pb2 import PutRequest
from tests.support.calls import Calls
from tests.support.cluster import start_cluster
from tests.support.odd_requests import nested_txn, send, unknown_groups

NESTED_MAX = 49
"""Transactions that a member takes around another one."""
GROUPS_MAX = 100


def test_a_deeply_nested_write_is_applied_by_all_and_outlives_kill9() -> None:
    put, deep = (PutRequest(key=key).SerializeToString() for key in (b"put", b"txn"))
    with start_cluster() as cluster:
        with Calls(cluster.targets[0]) as calls:
            send(calls, "Txn", nested_txn(NESTED_MAX, deep))
            send(calls, "Put", put + unknown_groups(GROUPS_MAX))
        before = cluster.wait_equal_hashes()
        for index in range(3):
            cluster.kill(index)
        cluster.start()
        cluster.wait_healthy()
        after = cluster.wait_equal_hashes()
        assert (after.hash, after.header.revision) == (before.hash, before.header.revision)
        for target in cluster.targets:
            with Calls(target) as calls:
                assert [kv.key for kv in calls.get(b"\0", b"\0").kvs] == [b"put", b"txn"]
