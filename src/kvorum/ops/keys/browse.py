"""Browsing a keyspace of any size: what a user may read, one level of the tree, and search."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from kvorum.client import Client
from kvorum.errors import FutureRevisionError, PermissionDeniedError
from kvorum.ops.keys.reader import Pager, Range, is_in_range, read
from kvorum.ops.keys.sizes import key_prefix
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_end

SEPARATOR = b"/"
PROBE_KEYS = 32
"""The page size of a listing. All but the first may be under one prefix, and then are wasted."""
REVISION_MAX = 2**63 - 1


async def readable_ranges(client: Client, user: str, keys: Range) -> list[Range]:
    """Return the parts of a range that the client's user may read, disjoint and in order.

    Raises:
        PermissionDeniedError: there are none.
    """
    if not user:
        return [keys]
    try:
        # Permissions are checked before the revision, so this reads nothing.
        with suppress(FutureRevisionError):
            await client.kv.get(*keys, revision=REVISION_MAX, count_only=True)
    except PermissionDeniedError:
        granted = [
            (permission.key, permission.range_end)
            for role in (await client.auth.user_get(user)).roles
            for permission in (await client.auth.role_get(role)).perm
            if permission.permType != Permission.WRITE
        ]
        if ranges := intersect(granted, keys):
            return ranges
        raise
    return [keys]


def intersect(ranges: Iterable[Range], keys: Range) -> list[Range]:
    """Return the parts of `ranges` within `keys`, disjoint and in order."""
    merged: list[Range] = []
    for first, end in sorted((first, end or first + b"\0") for first, end in ranges):
        part = max(first, keys[0]), min(end, keys[1] or keys[0] + b"\0", key=_end_order)
        if not is_in_range(part[0], part):
            continue
        if merged and _end_order(merged[-1][1]) >= (False, part[0]):
            merged[-1] = merged[-1][0], max(merged[-1][1], part[1], key=_end_order)
        else:
            merged.append(part)
    return merged


def _end_order(end: bytes) -> tuple[bool, bytes]:
    return end == EVERYTHING_AFTER, end


def prefix_below(prefix: bytes, key: bytes, depth: int = 1) -> bytes:
    """Return a key's prefix with at most `depth` more components than `prefix`."""
    return prefix + key_prefix(key[len(prefix) :], SEPARATOR, depth)


@dataclass(frozen=True, slots=True)
class Child:
    """A key or a longer prefix, directly under a prefix."""

    path: bytes
    is_prefix: bool

    @property
    def end(self) -> bytes:
        """The first key that is neither this one nor under it."""
        return prefix_end(self.path) if self.is_prefix else self.path + b"\0"


async def list_children(
    client: Client, prefix: bytes, ranges: Sequence[Range]
) -> AsyncGenerator[Child, None]:
    """Yield the children of a prefix within `ranges`, in order, skipping the keys under each."""
    start = b""
    for keys in ranges:
        pager = Pager(client, keys, keys_only=True)
        pager.skip_to(start)
        while page := await pager.next_page(PROBE_KEYS):
            for kv in page.kvs:
                if kv.key >= start:
                    below = prefix_below(prefix, kv.key)
                    child = Child(kv.key, False) if below == prefix else Child(below, True)
                    start = child.end
                    yield child
            pager.skip_to(start)


async def count_keys(client: Client, ranges: Sequence[Range]) -> int:
    return sum([(await client.kv.get(*keys, count_only=True)).count for keys in ranges])


async def read_ranges(
    client: Client, ranges: Sequence[Range], *, keys_only: bool
) -> AsyncGenerator[KeyValue, None]:
    """Yield the keys of several ranges, in order."""
    for keys in ranges:
        async for kv in read(client, keys, keys_only=keys_only):
            yield kv
