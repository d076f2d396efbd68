import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvorum.errors import CorruptionError
from kvorum.mvcc.revision import (
    TOMBSTONE_MARK,
    check_row,
    first_row,
    is_tombstone,
    main_of,
    row_key,
    tombstone_rows,
)
from tests.support.cases import for_each
from tests.support.rows import revision_key, tombstone_key

MAINS = st.integers(0, (1 << 63) - 2)
SUBS = st.integers(0, (1 << 63) - 1)


@given(main=MAINS, sub=SUBS)
@example(main=10, sub=0x0A0A)  # newline bytes
def test_row_keys_match_bucket_schema(main: int, sub: int) -> None:
    row = row_key(main, sub)
    assert row == revision_key(main, sub)
    assert row + TOMBSTONE_MARK == tombstone_key(main, sub)
    assert main_of(row) == main_of(row + TOMBSTONE_MARK) == main
    assert not is_tombstone(row)
    assert is_tombstone(row + TOMBSTONE_MARK)
    check_row(row)
    check_row(row + TOMBSTONE_MARK)


@given(first=st.tuples(MAINS, SUBS), second=st.tuples(MAINS, SUBS))
def test_row_keys_sort_as_revisions_do(first: tuple[int, int], second: tuple[int, int]) -> None:
    assert (row_key(*first) < row_key(*second)) == (first < second)


@given(main=MAINS, sub=SUBS)
def test_bound_separates_revision_from_earlier_rows(main: int, sub: int) -> None:
    assert first_row(main) < row_key(main, sub) + TOMBSTONE_MARK < first_row(main + 1)


@for_each(
    "row",
    [
        b"",
        b"short",
        row_key(5)[:-1],
        row_key(5) + b"x",
        row_key(5) + b"tt",
        row_key(5).replace(b"_", b"-"),
        b"\x80" + row_key(5)[1:],
        b"\n" * 8 + b"_" + b"\xff" * 8,
    ],
)
def test_malformed_row_key_is_corruption(row: bytes) -> None:
    with pytest.raises(CorruptionError, match="is not a revision"):
        check_row(row)


@for_each("first", [0, 1, 255, 256, 70_000])
@for_each("count", [1, 255, 256, 257, 1_000])
def test_bulk_tombstone_rows_equal_single_ones(first: int, count: int) -> None:
    wanted = [row_key(7, sub) + TOMBSTONE_MARK for sub in range(first, first + count)]
    assert tombstone_rows((7).to_bytes(8, "big"), first, count) == wanted
