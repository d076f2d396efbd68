"""Quorum arithmetic: the committed index and the result of a vote.

A joint configuration needs a majority of both halves. An empty half agrees to everything, so a
simple configuration is a joint one with an empty second half.

Source: Raft paper 5.3, 5.4 (majorities), 6 (joint consensus).
"""

from collections.abc import Collection, Mapping
from enum import IntEnum
from typing import Final

EVERY_INDEX: Final = 2**64 - 1
"""The committed index of an empty configuration."""


class VoteResult(IntEnum):
    """The state of a vote."""

    PENDING = 1
    LOST = 2
    WON = 3


def majority_index(voters: Collection[int], acked: Mapping[int, int]) -> int:
    """Return the highest index that a majority of `voters` has acknowledged.

    Args:
        voters: distinct IDs.
        acked: each ID's acknowledged index; 0 if missing.

    Cost: O(n log n).
    """
    if not voters:
        return EVERY_INDEX
    indexes = sorted([acked.get(voter, 0) for voter in voters])
    # n // 2 + 1 of the n voters have acknowledged at least this index.
    return indexes[(len(indexes) - 1) // 2]


def majority_vote(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Return whether a majority of `voters` has granted the vote, or no longer can."""
    if not voters:
        return VoteResult.WON
    needed = len(voters) // 2 + 1
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    if granted >= needed:
        return VoteResult.WON
    if len(voters) - refused < needed:
        return VoteResult.LOST
    return VoteResult.PENDING


def joint_index(
    incoming: Collection[int], outgoing: Collection[int], acked: Mapping[int, int]
) -> int:
    """Return the highest index that both majorities have acknowledged."""
    return min(majority_index(incoming, acked), majority_index(outgoing, acked))


def joint_vote(
    incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]
) -> VoteResult:
    """Return WON if both majorities are won, and LOST if either is lost."""
    first, second = majority_vote(incoming, votes), majority_vote(outgoing, votes)
    if first is second:
        return first
    return VoteResult.LOST if VoteResult.LOST in (first, second) else VoteResult.PENDING
