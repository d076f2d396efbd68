"""Compare and put: what is recognised is answered, and changes the store, as any transaction."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.errors import LeaseNotFoundError
from kvorum.mvcc.txn import apply_txn
from kvorum.mvcc.txn_fast_path import compare_and_put
from kvorum.proto.fast_path import parse_fast_txn
from kvorum.proto.rpc_pb2 import TxnRequest
from tests.support.mvcc.stores import delete_op, open_client
from tests.unit.proto.test_fast_path import kube_txn

KEYS = st.sampled_from([b"a", b"b", b"c" * 110])
LEASE = 7
WRITES = st.builds(
    kube_txn,
    key=KEYS,
    revision=st.integers(0, 8),
    value=st.binary(min_size=1, max_size=200),
    lease=st.sampled_from([0, 0, LEASE]),
    gets=st.booleans(),
)


@pytest.mark.slow
@settings(max_examples=30)
@given(steps=st.lists(st.tuples(WRITES, st.none() | KEYS), min_size=10, max_size=30))
def test_fast_path_equals_general_txn(steps: list[tuple[TxnRequest, bytes | None]]) -> None:
    with open_client(LEASE) as quick, open_client(LEASE) as usual:
        for request, deleted in steps:
            parts = parse_fast_txn(request.SerializeToString())
            assert compare_and_put(quick.store, parts) == apply_txn(usual.store, request)
            if deleted:
                for client in (quick, usual):
                    apply_txn(client.store, TxnRequest(success=[delete_op(deleted)]))
        assert quick.store.hash_kv() == usual.store.hash_kv()
        assert quick.store.leases == usual.store.leases
        assert repr(quick.events) == repr(usual.events)
        assert quick.store.counters.puts == usual.store.counters.puts


def test_fast_path_rejects_unknown_lease_before_any_change() -> None:
    with open_client() as client:
        parts = parse_fast_txn(kube_txn(lease=LEASE).SerializeToString())
        with pytest.raises(LeaseNotFoundError):
            compare_and_put(client.store, parts)
        assert client.store.revision == 1
