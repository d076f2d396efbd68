"""A transaction means what it reads like, on Kvorum and on stock etcd."""

import pytest

from kvorum import AsyncEtcd, Etcd
from kvorum.client import compare_version, op_delete, op_put
from kvorum.proto.rpc_pb2 import RangeRequest, RequestOp, TxnRequest


def test_result_is_true_exactly_if_it_succeeded(any_etcd: Etcd) -> None:
    t = any_etcd.transactions
    claims = [any_etcd.transaction([t.version("a") == 0], [t.put("a", name)]) for name in "xy"]
    assert list(map(bool, claims)) == [True, False]


def test_low_level_response_is_true_exactly_if_it_succeeded(any_etcd: Etcd) -> None:
    inner = RequestOp(request_txn=TxnRequest(compare=[compare_version(b"none", ">", 0)]))
    response = any_etcd.call(lambda client: client.kv.txn().then(inner).commit())
    assert response
    assert not response.responses[0].response_txn
    assert not any_etcd.call(lambda client: client.kv.commit(inner.request_txn))


def test_comparison_has_no_truth_value() -> None:
    t = AsyncEtcd().transactions
    for ask in (
        lambda: t.value("a") == "1" and t.value("b") == "2",
        lambda: t.value("a") == "1" or t.value("b") == "2",
        lambda: 5 < t.version("a") < 9,
        lambda: t.value("a") in ("1", "2"),
        lambda: bool(t.value("a")),
        lambda: t.put("a", "1") and t.put("b", "2"),
        lambda: op_delete(b"a") or op_delete(b"b"),
        lambda: bool(compare_version(b"a", "=", 0)),
    ):
        with pytest.raises(TypeError, match="no truth value"):
            ask()


@pytest.mark.parametrize("is_guarded", [False, True])
def test_result_has_every_key_that_was_read(any_etcd: Etcd, is_guarded: bool) -> None:
    etcd, t = any_etcd, any_etcd.transactions
    hold = etcd.lock("lock").acquire() if is_guarded else None
    revision = max(etcd.put(f"jobs/{number}", "new") for number in range(3))
    jobs = etcd.get_entries("jobs/")
    drain = [t.get_prefix("jobs/"), t.get("jobs/1"), t.delete_prefix("jobs/")]
    result = etcd.transaction([], [*drain, t.get("jobs/1"), t.get_prefix("jobs/")], guard=hold)
    assert (result.ranges, result.entries) == ([jobs, []], [jobs[1], None])
    assert [entries.revision for entries in result.ranges] == [revision, revision + 1]
    failed = etcd.transaction([t.version("a") > 0], [t.get("a")], [t.get_prefix("a")], guard=hold)
    assert (failed.ranges, failed.entries) == ([[]], [])


def test_read_that_the_result_cannot_hold_is_refused_before_any_write(etcd: Etcd) -> None:
    t = etcd.transactions
    for operation in (
        op_put(b"b", b"", prev_kv=True),
        op_delete(b"b", prev_kv=True),
        RequestOp(request_range=RangeRequest(key=b"b", count_only=True)),
        RequestOp(request_txn=TxnRequest(failure=[t.get("b")])),
    ):
        with pytest.raises(ValueError, match="cannot hold"):
            etcd.transaction([], [t.put("a", "1")], [operation])
    assert not etcd.count("")
    assert etcd.transaction([], [RequestOp(request_txn=TxnRequest(success=[t.put("a", "1")]))])


def test_comparisons_of_leases_and_prefixes(any_etcd: Etcd) -> None:
    etcd, t, lease = any_etcd, any_etcd.transactions, any_etcd.lease(60)
    etcd.put("p/a", "1", lease=lease)
    last = etcd.put("p/b", "1")
    etcd.put("q", "2")
    for comparison, expected in (
        (t.lease("p/a") == lease, True),
        (t.lease("p/a") != lease.id, False),
        (t.lease("p/b") == 0, True),
        (t.lease("p/", prefix=True) == lease, False),
        (t.value("p/", prefix=True) == "1", True),
        (t.value("", prefix=True) == "1", False),
        (t.value("none/", prefix=True) != "1", False),
        (t.mod("p/", prefix=True) < last + 1, True),
        (t.mod("p/", prefix=True) < last, False),
        (t.version("p/", prefix=True) == 1, True),
        (t.create("p/", prefix=True) == 0, False),
        (t.create("none/", prefix=True) == 0, True),
    ):
        assert etcd.transaction([comparison]).succeeded is expected, comparison
