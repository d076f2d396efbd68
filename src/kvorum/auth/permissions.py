"""A user's key permissions: the union of all roles.

As in stock, two adjacent ranges permit a request that spans both.

Every member checks each write itself, so they must also agree on inverted ranges: a member that
alone denied such a transaction would diverge. `permission_tree` decides those.

Source: responses of stock 3.5.1 and 3.6.16 to random permissions and requests.
"""

from collections.abc import Iterable
from typing import Final, final

from kvorum.auth.permission_tree import PermissionTree
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.intervals import IntervalSet
from kvorum.proto.ranges import EVERYTHING_AFTER

_READS: Final = (Permission.READ, Permission.READWRITE)
_WRITES: Final = (Permission.WRITE, Permission.READWRITE)


@final
class UserPermissions:
    """One user's permissions, cached until users or roles change."""

    __slots__ = ("is_root", "reads", "writes")

    def __init__(
        self, permissions: Iterable[Permission], *, is_root: bool, orders_by_end: bool = False
    ) -> None:
        self.is_root = is_root
        given = list(permissions)
        self.reads = KeyRanges((one for one in given if one.permType in _READS), orders_by_end)
        self.writes = KeyRanges((one for one in given if one.permType in _WRITES), orders_by_end)


@final
class KeyRanges:
    """The key ranges that a user may read, or write."""

    __slots__ = ("_given", "_is_sound", "_keys", "_orders_by_end", "_tree")

    def __init__(self, permissions: Iterable[Permission], orders_by_end: bool = False) -> None:
        self._orders_by_end = orders_by_end  # the tree breaks ties by range end, as in 3.7
        self._given = tuple(permissions)
        self._keys = IntervalSet()
        self._is_sound = all(map(is_range, self._given))  # no permission is inverted or empty
        if self._is_sound:
            for permission in self._given:
                self._keys.add(*interval(permission.key, permission.range_end))
        self._tree: PermissionTree | None = None
        """Built on demand, for inverted permissions and requests."""

    def covers(self, key: bytes, range_end: bytes = b"") -> bool:
        r"""Return whether a range is permitted. `range_end` is "" for one key, "\0" for no end."""
        if self._is_sound and (not range_end or range_end > key or range_end == EVERYTHING_AFTER):
            return self._keys.covers(*interval(key, range_end))
        return self._stock_tree().permits(key, range_end)

    def covers_between(self, first: bytes, last: bytes) -> bool:
        """Return True only if every key in `[first, last]` is permitted."""
        if self._is_sound:
            return self._keys.covers(first, last + b"\0")
        return self._stock_tree().permits_between(first, last)

    def _stock_tree(self) -> PermissionTree:
        if self._tree is None:
            intervals = map(_stock_interval, self._given)
            self._tree = PermissionTree(intervals, orders_by_end=self._orders_by_end)
        return self._tree


def _stock_interval(permission: Permission) -> tuple[bytes, bytes]:
    """Return the interval as stock stores it, valid or not. An empty end is unbounded."""
    key, end = permission.key, permission.range_end
    if not end:
        return key, key + b"\0"
    return key, b"" if end == EVERYTHING_AFTER else end


def is_range(permission: Permission) -> bool:
    """Return whether a permission is for a single key or a non-empty range."""
    key, end = permission.key, permission.range_end
    return bool(key) and (end in {b"", EVERYTHING_AFTER} or key < end)


def interval(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """Convert `key` and `range_end` to a half-open interval; None is unbounded.

    An empty range needs permission for its start key.
    """
    if range_end == EVERYTHING_AFTER:
        return key, None
    return key, range_end if range_end > key else key + b"\0"
