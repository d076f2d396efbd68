"""What one user may do with keys: the permissions of all roles together.

Two permissions for ranges that meet permit the range over both, as in stock.

Members judge each write for themselves, so they have to agree also on requests that make no sense:
one member that refuses a transaction for a range without keys in it would have other keys than the
rest. For these, `permission_tree` has the answer.

Source: answers of stock 3.5.1 and 3.6.16 to random permissions and requests.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, final

from kvorum.auth.permission_tree import PermissionTree
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.intervals import IntervalSet
from kvorum.proto.ranges import EVERYTHING_AFTER

_READS: Final = (Permission.READ, Permission.READWRITE)
_WRITES: Final = (Permission.WRITE, Permission.READWRITE)


@final
class Rights:
    """Made once for a user, and used until users or roles change."""

    __slots__ = ("is_root", "reads", "writes")

    def __init__(self, permissions: Iterable[Permission], *, is_root: bool) -> None:
        self.is_root = is_root
        """May do everything."""
        given = list(permissions)
        self.reads = Permitted(one for one in given if one.permType in _READS)
        self.writes = Permitted(one for one in given if one.permType in _WRITES)


@final
class Permitted:
    """What may be read, or written."""

    __slots__ = ("_given", "_is_sound", "_keys", "_tree")

    def __init__(self, permissions: Iterable[Permission]) -> None:
        self._given = tuple(permissions)
        self._keys = IntervalSet()
        self._is_sound = all(map(is_range, self._given))
        if self._is_sound:
            for permission in self._given:
                self._keys.add(*interval(permission.key, permission.range_end))
        self._tree: PermissionTree | None = None
        """Made when it is needed: for permissions and requests that make no sense."""

    def covers(self, key: bytes, range_end: bytes = b"") -> bool:
        """Whether a key may be used, or a range of the API."""
        if self._is_sound and (not range_end or range_end > key or range_end == EVERYTHING_AFTER):
            return self._keys.covers(*interval(key, range_end))
        if self._tree is None:
            self._tree = PermissionTree(map(_stock_interval, self._given))
        return self._tree.permits(key, range_end)

    def covers_between(self, first: bytes, last: bytes) -> bool:
        """Whether two keys and all between them are sure to be covered, each by itself."""
        return self._is_sound and self._keys.covers(first, last + b"\0")


def _stock_interval(permission: Permission) -> tuple[bytes, bytes]:
    """As stock members keep it, whether it makes sense or not; an empty end is none."""
    key, end = permission.key, permission.range_end
    if not end:
        return key, key + b"\0"
    return key, b"" if end == EVERYTHING_AFTER else end


def is_range(permission: Permission) -> bool:
    """Whether a permission is for a key, or for a range that has keys."""
    key, end = permission.key, permission.range_end
    return bool(key) and (end in {b"", EVERYTHING_AFTER} or key < end)


def interval(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """A key and a `range_end` of the API as a half-open interval; None: it has no end.

    Who may use a key may ask for a range that begins there and has none.
    """
    if range_end == EVERYTHING_AFTER:
        return key, None
    return key, range_end if range_end > key else key + b"\0"
