"""Stock 3.5.1 and 3.4.23 gave these answers; tests/interop asks them again."""

import pytest

from kvorum.errors import (
    DuplicateKeyError,
    EmptyKeyError,
    InvalidSortOptionError,
    KeyNotFoundError,
    LeaseProvidedError,
    RequestError,
    TooManyOpsError,
    ValueProvidedError,
)
from kvorum.mvcc.checks import check_delete_range, check_put, check_range, check_txn
from kvorum.mvcc.version_compat import V3_5
from kvorum.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from tests.support.mvcc.duplicates import DUPLICATES, NO_DUPLICATES
from tests.support.mvcc.stores import delete_op, put_op, range_op, txn_op


def test_empty_key_is_rejected() -> None:
    for check, request in (
        (check_range, RangeRequest(range_end=b"z")),
        (check_put, PutRequest(value=b"v")),
        (check_delete_range, DeleteRangeRequest(range_end=b"z")),
        (check_txn, TxnRequest(compare=[Compare()])),
        (check_txn, TxnRequest(success=[put_op(b"")])),
        (check_txn, TxnRequest(failure=[range_op(b"")])),
        (check_txn, TxnRequest(failure=[txn_op(delete_op(b""))])),
    ):
        with pytest.raises(EmptyKeyError):
            check(request)


@pytest.mark.parametrize("field", ["sort_order", "sort_target"])
def test_sort_options_outside_of_their_enum_are_rejected_from_3_6_on(field: str) -> None:
    request = RangeRequest(key=b"k", **{field: 9})
    with pytest.raises(InvalidSortOptionError):
        check_range(request)
    with pytest.raises(InvalidSortOptionError):
        check_txn(TxnRequest(success=[RequestOp(request_range=request)]))
    check_range(request, V3_5)
    check_txn(TxnRequest(success=[RequestOp(request_range=request)]), V3_5)


def test_valid_sort_options_are_accepted() -> None:
    for order in range(3):
        for target in range(5):
            check_range(RangeRequest(key=b"k", sort_order=order, sort_target=target))


def test_ignored_value_or_lease_must_be_empty() -> None:
    with pytest.raises(ValueProvidedError):
        check_put(PutRequest(key=b"k", value=b"v", ignore_value=True))
    with pytest.raises(LeaseProvidedError):
        check_put(PutRequest(key=b"k", lease=1, ignore_lease=True))
    check_put(PutRequest(key=b"k", ignore_value=True, ignore_lease=True))


def test_empty_operation_is_rejected() -> None:
    with pytest.raises(KeyNotFoundError):
        check_txn(TxnRequest(failure=[RequestOp()]))


def ops(count: int) -> list[RequestOp]:
    return [range_op(b"k") for _ in range(count)]


def test_txn_operation_count_is_bounded() -> None:
    compares = [Compare(key=b"k")] * 128
    check_txn(TxnRequest(compare=compares, success=ops(128), failure=ops(128)))
    with pytest.raises(TooManyOpsError):
        check_txn(TxnRequest(compare=[Compare(key=b"k")] * 129))
    with pytest.raises(TooManyOpsError):
        check_txn(TxnRequest(success=ops(129)))
    with pytest.raises(TooManyOpsError):
        check_txn(TxnRequest(failure=ops(3)), max_ops=2)


def test_nested_txns_share_operation_limit() -> None:
    check_txn(TxnRequest(success=[*ops(99), txn_op(*ops(28))]))
    with pytest.raises(TooManyOpsError):
        check_txn(TxnRequest(success=[*ops(99), txn_op(*ops(29))]))
    # Beside each other they do not count together.
    check_txn(TxnRequest(success=[*ops(98), txn_op(*ops(28)), txn_op(*ops(28))]))


@pytest.mark.parametrize("operations", DUPLICATES.values(), ids=DUPLICATES)
def test_duplicate_key_in_branch_is_rejected(operations: list[RequestOp]) -> None:
    for request in (TxnRequest(success=operations), TxnRequest(failure=operations)):
        with pytest.raises(DuplicateKeyError):
            check_txn(request)


@pytest.mark.parametrize("operations", NO_DUPLICATES.values(), ids=NO_DUPLICATES)
def test_txn_without_duplicate_keys_passes(operations: list[RequestOp]) -> None:
    check_txn(TxnRequest(success=operations))


def test_success_and_failure_of_txn_may_change_same_key() -> None:
    check_txn(TxnRequest(success=[put_op(b"x")], failure=[put_op(b"x")]))


def test_checks_raise_only_request_errors() -> None:
    assert all(
        issubclass(error, RequestError)
        for error in (EmptyKeyError, DuplicateKeyError, TooManyOpsError, KeyNotFoundError)
    )
