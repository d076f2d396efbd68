"""Requests in unusual forms to clusters of Kvorum and stock members: all come to the same data."""

import contextlib

import grpc

from kvorum.proto.rpc_pb2 import PutRequest
from tests.support.calls import Calls
from tests.support.cluster import start_cluster
from tests.support.odd_requests import nested_txn, odd_requests, send, unknown_groups
from tests.support.seeds import SEED

KINDS = ("kvorum3.5", "stock3.5", "kvorum3.5")
STOCK = 1
OPS_MAX = 1500
"""Also how deep stock lets transactions be nested: each costs an operation."""


def test_unusual_requests_to_stock_are_applied_by_all() -> None:
    depths = (5, 49, 60, OPS_MAX - 1)
    with start_cluster(KINDS, flags=[f"--max-txn-ops={OPS_MAX}"]) as cluster:
        with Calls(cluster.targets[STOCK]) as calls:
            for depth in depths:
                put = PutRequest(key=b"txn%d" % depth).SerializeToString()
                send(calls, "Txn", nested_txn(depth, put))
            put = PutRequest(key=b"put", value=b"v").SerializeToString()
            send(calls, "Put", put + unknown_groups(500))
        cluster.wait_equal_hashes()
        with Calls(cluster.targets[0]) as calls:
            assert calls.get(b"\0", b"\0").count == len(depths) + 1


def test_unusual_requests_to_kvorum_are_applied_by_all() -> None:
    """A request of an unusual form is refused, or written anew in the usual one."""
    acknowledged = 0
    wrong = PutRequest(key=b"deep").SerializeToString() + b"\x1a\0"  # the lease is no number
    with start_cluster(KINDS) as cluster:
        with Calls(cluster.targets[0]) as calls:
            for method, request in odd_requests(seed=SEED, count=300):
                with contextlib.suppress(grpc.RpcError):
                    send(calls, method, request)
                    acknowledged += 1
            for depth in (1, 20, 40):
                with contextlib.suppress(grpc.RpcError):
                    send(calls, "Txn", nested_txn(depth, wrong))
        cluster.wait_equal_hashes()
        assert acknowledged > 50
