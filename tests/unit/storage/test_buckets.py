import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.errors import DecodeError
from kvorum.mvcc.revision import row_key
from kvorum.storage import buckets
from tests.support.rows import revision_key, tombstone_key

i64 = st.integers(-(2**63), 2**63 - 1)
revisions = st.integers(0, 2**63 - 1)


def test_buckets_match_etcd() -> None:
    assert [bucket.name.decode() for bucket in buckets.BUCKETS] == [
        "alarm",
        "auth",
        "authRoles",
        "authUsers",
        "cluster",
        "key",
        "lease",
        "members",
        "members_removed",
        "meta",
    ]


def test_revision_keys_match_etcd() -> None:
    assert row_key(2, 0).hex() == "0000000000000002" + "5f" + "0000000000000000"
    assert tombstone_key(258, 1).hex() == "0000000000000102" + "5f" + "0000000000000001" + "74"


@given(revisions, revisions)
def test_revision_key_round_trips(main: int, sub: int) -> None:
    assert buckets.parse_revision_key(revision_key(main, sub)) == (main, sub, False)
    assert buckets.parse_revision_key(tombstone_key(main, sub)) == (main, sub, True)


@pytest.mark.parametrize(
    "key", [b"", b"0" * 16, b"0" * 17, b"0" * 18, revision_key(1, 1) + b"x", b"0" * 19]
)
def test_invalid_revision_key_is_rejected(key: bytes) -> None:
    with pytest.raises(DecodeError, match="is not a revision"):
        buckets.parse_revision_key(key)


@given(i64)
def test_lease_key_round_trips(lease_id: int) -> None:
    assert buckets.parse_lease_key(buckets.lease_key(lease_id)) == lease_id


@given(st.integers(0, 2**64 - 1))
def test_u64_round_trips(value: int) -> None:
    assert buckets.decode_u64(buckets.encode_u64(value)) == value


def test_u64_of_wrong_length_is_rejected() -> None:
    with pytest.raises(DecodeError, match="64-bit"):
        buckets.decode_u64(b"\0" * 7)
    with pytest.raises(DecodeError, match="lease id"):
        buckets.parse_lease_key(b"\0" * 9)


def test_member_keys_have_no_leading_zeros() -> None:
    assert buckets.member_key(0xABC) == b"abc"
