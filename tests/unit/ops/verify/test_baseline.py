"""On a real cluster the signs of a new one come together, and would hide each other's absence."""

from dataclasses import replace

import pytest

from kvorum.ops.verify.baseline import ClusterBaseline, find_new_cluster

BEFORE = ClusterBaseline(
    cluster_id=1, member_ids=frozenset({1, 2, 3}), revision=5, hash=0, auth_revision=0, raft_index=9
)


@pytest.mark.parametrize(
    ("change", "signs"),
    [
        ({"cluster_id": 0xA}, ["the cluster ID changed from 1 to a"]),
        ({"member_ids": {2}}, ["one of 3 members is left, as after --force-new-cluster"]),
        ({"raft_index": 8}, ["the Raft index went back from 9 to 8"]),
        ({"member_ids": {1, 2}, "raft_index": 10}, []),
    ],
)
def test_each_sign_of_a_new_cluster_counts_alone(change, signs):
    assert find_new_cluster(BEFORE, replace(BEFORE, **change)) == signs
