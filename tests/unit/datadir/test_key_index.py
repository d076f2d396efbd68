"""The offline key index."""

import pytest

from kvorum.datadir.key_index import OfflineIndex
from kvorum.errors import CorruptionError
from kvorum.mvcc.keyvalue import encode_put, encode_tombstone, mod_field
from kvorum.mvcc.revision import TOMBSTONE_MARK, row_key


def put(revision: int, key: bytes) -> tuple[bytes, bytes]:
    return row_key(revision), encode_put(key, 2, mod_field(revision), 1, b"v", 0)


def delete(revision: int, key: bytes) -> tuple[bytes, bytes]:
    return row_key(revision) + TOMBSTONE_MARK, encode_tombstone(key)


def test_index_has_the_latest_row_of_each_live_key() -> None:
    index = OfflineIndex()
    index.add([put(2, b"rewritten"), put(3, b"deleted"), put(4, b"back"), put(5, b"x" * 300)])
    index.add([delete(6, b"deleted"), delete(7, b"back"), put(8, b"back"), put(9, b"rewritten")])
    index.add([delete(10, b"compacted away")])
    assert (index.key_count, index.live_rows()) == (3, [row_key(5), row_key(8), row_key(9)])


def test_revision_bump_is_a_live_row_but_no_key() -> None:
    index = OfflineIndex()
    index.add([put(2, b"key"), (row_key(1000), b"")])
    assert (index.key_count, index.live_rows()) == (1, [row_key(2), row_key(1000)])


@pytest.mark.parametrize("row", [(b"no revision", b""), (row_key(2), b"\xff")])
def test_malformed_row_is_rejected(row: tuple[bytes, bytes]) -> None:
    with pytest.raises(CorruptionError):
        OfflineIndex().add([row])
