"""Ids, against values that stock etcd computed."""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.cluster.ids import (
    RequestIds,
    added_member_id,
    bootstrap_member_id,
    cluster_id,
    hex_id,
)


def test_member_id_with_two_urls_matches_stock() -> None:
    urls = ["http://127.0.0.1:45972", "http://127.0.0.1:45971"]
    member = bootstrap_member_id(urls, "etcd-cluster")
    assert hex_id(member) == "a05418c58a7bfc4"  # no leading zero
    assert hex_id(cluster_id([member])) == "73727a64d445eabb"


def test_ids_ignore_order_of_urls_and_members() -> None:
    assert bootstrap_member_id(["b", "a"], "t") == bootstrap_member_id(["a", "b"], "t")
    assert cluster_id([3, 1, 2]) == cluster_id([1, 2, 3])


def test_member_id_depends_on_token() -> None:
    urls = ["http://localhost:2380"]
    assert bootstrap_member_id(urls, "one") != bootstrap_member_id(urls, "two")


def test_added_member_id_depends_on_time() -> None:
    urls = ["http://localhost:2380"]
    assert added_member_id(urls, 1_700_000_000) != added_member_id(urls, 1_700_000_001)
    assert added_member_id(urls, 1) == bootstrap_member_id(urls, "1")


@given(member=st.integers(0, 2**64 - 1), start=st.integers(0, 2**48 - 1))
def test_request_ids_of_a_member_start_with_its_low_bits_and_do_not_repeat(
    member: int, start: int
) -> None:
    ids = RequestIds(member, start)
    made = [ids.next() for _ in range(600)]
    assert len(set(made)) == len(made)
    assert all(0 < n < 2**64 and n >> 48 == member & 0xFFFF for n in made)


def test_request_id_is_never_zero() -> None:
    ids = RequestIds(0, 2**48 - 100)
    made = [ids.next() for _ in range(300)]
    assert 0 not in made
    assert made[-1] < made[0]  # the counter has wrapped around
