"""The fast path of kube-apiserver's write: compare a key's mod revision, then put or get.

The general path (`txn`) walks a transaction twice, to validate and to apply it. This one is
recognized by its bytes (`proto/fast_path.py`), which also validates and parses it. Stock members
apply the entry as `txn` does; `tests/unit/mvcc/test_txn_fast_path.py` checks that both agree.
"""

from typing import Final

from kvorum.errors import CorruptionError, LeaseNotFoundError
from kvorum.mvcc.record import is_alive
from kvorum.mvcc.requests import get_fast, response_head, revision_header
from kvorum.mvcc.revision import main_of
from kvorum.mvcc.store import Store
from kvorum.mvcc.write import put_fast
from kvorum.proto.alarms import damage_status
from kvorum.proto.fast_requests import FastTxn
from kvorum.proto.wire import varint

_PUT_DONE: Final = [
    b"\x10\x01\x1a%c\x12%c\x0a%c\x18" % (size + 5, size + 3, size + 1) for size in range(11)
]
"""The start of a successful response, by the size of the revision that follows."""


def compare_and_put(store: Store, request: FastTxn) -> bytes:
    """Run the transaction. Returns its response body, like `txn.apply_txn`.

    Raises:
        LeaseNotFoundError: the put names a lease that does not exist.
        StatusError: the value that it gets is damaged.
    """
    key, lease = request.key, request.lease
    record = store.index.record(key)
    if request.revision == (main_of(record) if record and is_alive(record) else 0):
        if lease and not store.lessor.exists(lease):
            raise LeaseNotFoundError
        put_fast(store, key, request.value, lease)
        revision = varint(store.revision)
        return _PUT_DONE[len(revision)] + revision
    if not request.gets:  # the compare has failed, and the failure branch is empty
        return b""
    try:
        range_body = get_fast(store, key, revision_header(store.revision))
    except CorruptionError:
        raise damage_status() from None
    return response_head(b"\x0a", len(range_body)) + range_body
