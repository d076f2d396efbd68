"""Transactions with and without duplicate keys."""

from tests.support.mvcc.stores import delete_op, put_op, txn_op

FROM_KEY = b"\0"

DUPLICATES = {
    "put twice": [put_op(b"x"), put_op(b"x")],
    "deleted, then put": [delete_op(b"x"), put_op(b"x")],
    "put, then deleted": [put_op(b"x"), delete_op(b"x")],
    "put inside of a deleted range": [put_op(b"x"), delete_op(b"a", b"z")],
    "put by a nested txn and outside": [txn_op(put_op(b"x")), put_op(b"x")],
    "put by two nested txns": [txn_op(put_op(b"x")), txn_op(failure=[put_op(b"x")])],
    "put by a nested txn, deleted outside": [txn_op(put_op(b"x")), delete_op(b"x")],
    "deleted by a nested txn, put outside": [put_op(b"x"), txn_op(delete_op(b"x"))],
    "deleted by a nested txn, put by a later one": [
        txn_op(delete_op(b"x")),
        txn_op(put_op(b"x")),
    ],
    "deep down": [txn_op(txn_op(put_op(b"x"), put_op(b"x")))],
}

NO_DUPLICATES = {
    "deleted twice": [delete_op(b"x"), delete_op(b"a", b"z")],
    "beside a deleted range": [put_op(b"z"), delete_op(b"a", b"z"), put_op(b"Z")],
    "either branch of a nested txn": [txn_op(put_op(b"x"), failure=[put_op(b"x")])],
    "put or deleted by the branches": [txn_op(put_op(b"x"), failure=[delete_op(b"x")])],
    "quirk: deleted from a key on": [put_op(b"x"), delete_op(b"a", FROM_KEY)],
    "quirk: put by a nested txn, deleted by a later one": [
        txn_op(put_op(b"x")),
        txn_op(delete_op(b"x")),
    ],
    "an inverted range": [put_op(b"b"), delete_op(b"c", b"a")],
}
