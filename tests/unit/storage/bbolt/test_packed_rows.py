"""Packed rows are checked like any others."""

import pytest

from kvorum.errors import CorruptionError
from kvorum.storage.bbolt import BoltFile, BoltLayout
from kvorum.storage.bbolt.packed_rows import PackedRows
from tests.support.storage.bbolt import forge


@pytest.mark.parametrize("second", [b"ab", b"a", b""], ids=["equal", "prefix", "empty"])
def test_keys_out_of_order_are_refused_although_their_checksums_are_right(tmp_path, second):
    rows = PackedRows([(b"ab", b"1" * 1000), (second, b"z" * 1000)])
    data = b"".join(BoltLayout([(b"lease", lambda: iter([rows]))]).chunks())
    path = forge.write(tmp_path, data)
    with BoltFile.open(path) as file, pytest.raises(CorruptionError, match=r"key\[1\]"):
        list(file.packed_rows(b"lease"))
