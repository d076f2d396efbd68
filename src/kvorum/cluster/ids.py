"""Member, cluster and request IDs.

Members that start from the same `--initial-cluster` must compute the same IDs independently, so the
formulas are part of the peer protocol.

Source: docs/facts/peer.md, "IDs".
"""

from collections.abc import Iterable
from hashlib import sha1
from typing import Final

from kvorum.golang.quote import to_bytes

COUNTER_BITS: Final = 48
_MASK_48: Final = (1 << COUNTER_BITS) - 1


def _first_8_bytes(data: bytes) -> int:
    return int.from_bytes(sha1(data, usedforsecurity=False).digest()[:8], "big")


def bootstrap_member_id(peer_urls: Iterable[str], token: str) -> int:
    """Compute the ID of a member in `--initial-cluster`.

    Args:
        peer_urls: as the user wrote them (hosts unresolved), in any order.
        token: `--initial-cluster-token`.
    """
    return _first_8_bytes(to_bytes("".join(sorted(peer_urls)) + token))


def added_member_id(peer_urls: Iterable[str], unix_s: int) -> int:
    """Compute the ID of a member that is added at Unix time `unix_s`."""
    return _first_8_bytes(("".join(sorted(peer_urls)) + str(unix_s)).encode())


def cluster_id(member_ids: Iterable[int]) -> int:
    """Compute the cluster ID from its initial members. It never changes."""
    return _first_8_bytes(b"".join(n.to_bytes(8, "big") for n in sorted(member_ids)))


def hex_id(number: int) -> str:
    """Format an ID as in logs, keys and headers: lowercase hex without leading zeros."""
    return f"{number:x}"


class RequestIds:
    """Generates proposal IDs that are unique across members and restarts.

    The high 16 bits come from the member ID, and the rest is a counter with a random start. Stock
    starts from the time, and so repeats IDs if the clock is set back or is the same after each
    boot. Two runs collide with a probability of (IDs in use) / 2**48.
    """

    __slots__ = ("_count", "_prefix")

    def __init__(self, member_id: int, start: int) -> None:
        """Count from `start`, a random number of `COUNTER_BITS` bits."""
        self._prefix = (member_id & 0xFFFF) << COUNTER_BITS
        self._count = start & _MASK_48

    def next(self) -> int:
        """Return the next ID, never 0."""
        self._count = (self._count + 1) & _MASK_48
        return self._prefix | self._count or self.next()
