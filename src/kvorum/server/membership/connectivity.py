"""Peer connectivity, from which a member infers the health of the others.

Source: etcd server (cluster_util, isConnected…Since); docs/facts/peer.md, "Reconfiguration".
"""

from collections.abc import Callable, Iterable
from typing import Final

from kvorum.cluster.member import Member
from kvorum.runtime.clock import monotonic_s

HEALTHY_S: Final = 5.0
"""How long a member must have been connected to count as healthy. Source: etcd (HealthInterval)."""


class Connectivity:
    """Answers which members are connected, and for how long.

    Args:
        own_id: this member, which is always connected.
        active_since: returns the monotonic time at which a member connected, or None.
    """

    def __init__(self, own_id: int, active_since: Callable[[int], float | None]) -> None:
        self._own_id = own_id
        self._active_since = active_since

    def is_reachable(self, member_id: int) -> bool:
        """Return whether the member is connected now."""
        return member_id == self._own_id or self._active_since(member_id) is not None

    def since(self, member_id: int, limit_s: float) -> bool:
        """Return whether the member has been connected continuously since `limit_s`."""
        if member_id == self._own_id:
            return True
        since_s = self._active_since(member_id)
        return since_s is not None and since_s <= limit_s

    def count_since(self, members: Iterable[Member], limit_s: float) -> int:
        return sum(self.since(member.id, limit_s) for member in members)

    def has_quorum_since(self, voters: list[Member], limit_s: float) -> bool:
        """Return whether a quorum of the voters has been connected since `limit_s`."""
        return self.count_since(voters, limit_s) >= len(voters) // 2 + 1

    def healthy(self, members: Iterable[Member]) -> int:
        """Count the members that have been connected for `HEALTHY_S`."""
        return self.count_since(members, monotonic_s() - HEALTHY_S)

    def longest(self, members: Iterable[Member]) -> Member | None:
        """Return the peer that has been connected longest, or None."""
        since = {
            member.id: (since_s, member)
            for member in members
            if member.id != self._own_id and (since_s := self._active_since(member.id)) is not None
        }
        if not since:
            return None
        return min(since.values(), key=lambda pair: pair[0])[1]
