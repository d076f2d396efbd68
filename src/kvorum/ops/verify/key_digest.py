"""A digest of a member's live keys at one revision.

HashKV depends on a member's history too: on its compactions, and on the tombstones that they have
left. This digest depends on the keys alone. It has one hash per block of keys, so that it stays
small and still shows where two members, or two states of one, differ.
"""

import math
import zlib
from contextlib import aclosing
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final

from kvorum.client import Client
from kvorum.ops.keys.reader import oldest_revision, read
from kvorum.ops.status.cluster_status import MemberView, member_client
from kvorum.ops.verify.verdict import Item
from kvorum.proto.ranges import EVERYTHING_AFTER

BLOCKS_MAX: Final = 4096
_EVERYTHING: Final = (b"\0", EVERYTHING_AFTER)


@dataclass(frozen=True, slots=True)
class KeyDigest:
    """Two digests can be compared if they have the same `block_keys`."""

    block_keys: int
    blocks: tuple[tuple[bytes, int], ...]
    """Each block's first key, and the CRC of its keys with their values, revisions and leases."""

    def first_mismatch(self, other: KeyDigest) -> bytes | None:
        """Return the key at which the first unequal block starts; None if all are equal."""
        for pair in zip_longest(self.blocks, other.blocks):
            if pair[0] != pair[1]:
                return min(block[0] for block in pair if block)
        return None


async def choose_block_keys(client: Client, member: MemberView, revision: int) -> int:
    """Return the `block_keys` that suits a member's number of keys."""
    async with member_client(client, member) as single:
        total = await single.kv.get(*_EVERYTHING, revision=revision, count_only=True)
    return math.ceil(total.count / BLOCKS_MAX) or 1


async def read_digest(
    client: Client, member: MemberView, revision: int, block_keys: int = 0
) -> KeyDigest:
    """Read all keys of a member. Raises WireError, such as CompactedError."""
    blocks: list[tuple[bytes, int]] = []
    block_keys = block_keys or await choose_block_keys(client, member, revision)
    async with member_client(client, member) as single:
        count = 0
        async for kv in read(single, _EVERYTHING, revision):
            first, crc = blocks.pop() if count % block_keys else (kv.key, 0)
            blocks.append((first, zlib.crc32(kv.SerializeToString(), crc)))
            count += 1
    return KeyDigest(block_keys, tuple(blocks))


async def read_block(
    client: Client, member: MemberView, revision: int, start: bytes, count: int
) -> list[Item]:
    """Return `count` keys from `start` on, each with its CRC."""
    items: list[Item] = []
    async with (
        member_client(client, member) as single,
        aclosing(read(single, (start, EVERYTHING_AFTER), revision)) as kvs,
    ):
        while len(items) < count and (kv := await anext(kvs, None)):
            items.append((kv.key, zlib.crc32(kv.SerializeToString())))
    return items


async def read_oldest(client: Client, member: MemberView) -> int:
    """Return the oldest revision that a member has not compacted."""
    async with member_client(client, member) as single:
        return await oldest_revision(single, _EVERYTHING)
