from hypothesis import given
from hypothesis import strategies as st

from kvorum.client import EVERYTHING_AFTER, from_key_range, prefix_end, prefix_range


@given(st.binary(min_size=1, max_size=6), st.binary(max_size=8))
def test_prefix_range_contains_exactly_the_prefixed_keys(prefix: bytes, key: bytes) -> None:
    start, end = prefix_range(prefix)
    inside = start <= key and (end == EVERYTHING_AFTER or key < end)
    assert inside == key.startswith(prefix)


def test_prefix_end_carries_over_ff_bytes() -> None:
    assert prefix_end(b"a\xff\xff") == b"b"
    assert prefix_end(b"\xff\xff") == EVERYTHING_AFTER


def test_empty_prefix_and_empty_from_key_cover_all_keys() -> None:
    assert prefix_range(b"") == (b"\x00", b"\x00")
    assert from_key_range(b"") == (b"\x00", b"\x00")
    assert from_key_range(b"k") == (b"k", b"\x00")
