"""One lease, and its row in the bucket `lease`.

Source: docs/facts/disk.md, "Buckets".
"""

from collections.abc import Callable, Sequence
from itertools import filterfalse
from math import ceil, inf
from typing import Final, NamedTuple, final

from google.protobuf.message import DecodeError as ProtobufDecodeError
from sortedcontainers import SortedList

from kvorum.errors import CorruptionError
from kvorum.proto.lease_pb2 import Lease as StoredLease
from kvorum.proto.wire import varint
from kvorum.storage.buckets import lease_key
from kvorum.storage.damage import ADVICE, DamageError

TTL_S_MAX: Final = 9_000_000_000
"""The largest TTL that is granted. Source: etcd server/lease, MaxLeaseTTL."""
MANY_KEYS: Final = 4096
"""More keys than this are too many to sort or test in one call, so a lease keeps them in order."""
_WALKED_KEYS_MAX: Final = 64


def min_ttl_s(election_timeout_ms: int) -> int:
    """Return the minimum TTL: 1.5 election timeouts, since a lease must outlive an election."""
    return ceil(election_timeout_ms * 1.5 / 1_000)


@final
class Lease:
    """A lease. Times are seconds on the lessor's clock.

    Attributes:
        id: a nonzero signed 64-bit integer.
        ttl: the granted TTL.
        remaining_s: the checkpointed remaining TTL; 0 if not checkpointed since the last renewal.
        expiry: when it expires. This and the next two are only valid on the leader.
        expiry_due: when the lessor next checks for expiry. Never after `expiry`, except while a
            revoke is in flight.
        checkpoint_due: when the lessor next considers a checkpoint; `inf` for never.
        keys: the attached keys; None if there are none (an empty set takes 216 bytes).
        unchecked: for each predicate of `Lessor.all_keys`, the keys not yet known to satisfy it.
        failed_key: the last key that did not satisfy one.
        ordered: `keys` in order, once there have been more than `MANY_KEYS`.
    """

    __slots__ = (
        "checkpoint_due",
        "expiry",
        "expiry_due",
        "failed_key",
        "id",
        "keys",
        "ordered",
        "remaining_s",
        "ttl",
        "unchecked",
    )

    def __init__(self, lease_id: int, ttl_s: int, remaining_s: int = 0) -> None:
        self.id = lease_id
        self.ttl = ttl_s
        self.remaining_s = remaining_s
        self.expiry = inf
        self.expiry_due = inf
        self.checkpoint_due = inf
        self.keys: set[bytes] | None = None
        self.unchecked: dict[Callable[[bytes], bool], set[bytes]] | None = None
        self.failed_key: bytes | None = None
        self.ordered: SortedList | None = None

    def __repr__(self) -> str:
        return f"Lease({self.id:x}, ttl {self.ttl} s)"

    def find_failing_key(
        self, predicate: Callable[[bytes], bool], holds_between: Callable[[bytes, bytes], bool]
    ) -> bytes | None:
        """Return a key that does not satisfy `predicate`, or None; see `Lessor.all_keys`.

        Bisects, so it takes O(log n) tests for each range of keys in which `holds_between` is true.
        """
        assert self.keys
        keys: Sequence[bytes] = self.ordered or sorted(self.keys)
        failing = next(filterfalse(predicate, (keys[0], keys[-1])), None)
        spans = [(0, len(keys))]
        while spans and failing is None:
            start, stop = spans.pop()
            if holds_between(keys[start], keys[stop - 1]):
                continue
            if stop - start <= _WALKED_KEYS_MAX:
                failing = next(filterfalse(predicate, keys[start:stop]), None)
            else:
                middle = (start + stop) // 2
                spans += (middle, stop), (start, middle)
        return failing

    def encode(self) -> bytes:
        """Encode the lease as its backend row, a `leasepb.Lease`."""
        row = b"\x08" + varint(self.id) + b"\x10" + varint(self.ttl)
        return row + b"\x18" + varint(self.remaining_s) if self.remaining_s else row


class LeaseCheckpoint(NamedTuple):
    """The remaining TTL that a new leader gives a lease; 0 means the full TTL."""

    lease_id: int
    remaining_s: int


def decode(key: bytes, value: bytes, *, min_ttl_s: int) -> Lease:
    """Decode a backend row. A TTL below `min_ttl_s` is raised to it.

    Raises:
        CorruptionError: the row is malformed, or stored under another lease's key.
    """
    try:
        stored = StoredLease.FromString(value)
    except ProtobufDecodeError:
        raise _bad_row(key, f"value {value[:40].hex()} is not a lease") from None
    if stored.ID == 0 or lease_key(stored.ID) != key:
        raise _bad_row(key, f"holds lease {stored.ID}")
    return Lease(stored.ID, max(stored.TTL, min_ttl_s), max(stored.RemainingTTL, 0))


def _bad_row(key: bytes, reason: str) -> CorruptionError:
    return DamageError(
        "bucket lease",
        offset=None,
        reason=f"the row {key.hex()}: {reason}",
        advice=ADVICE,
    )
