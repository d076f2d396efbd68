"""Extracts keys and names from requests, never values or passwords."""

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_end
from kvorum.proto.txns import txn_parts

READS: Final = frozenset(
    {
        "KV/Range",
        "KV/RangeStream",
        "Watch/Watch",
        "Lease/LeaseKeepAlive",
        "Lease/LeaseTimeToLive",
        "Lease/LeaseLeases",
        "Cluster/MemberList",
        "Maintenance/Status",
        "Maintenance/Hash",
        "Maintenance/HashKV",
        "Auth/AuthStatus",
        "Auth/UserGet",
        "Auth/UserList",
        "Auth/RoleGet",
        "Auth/RoleList",
        "Election/Leader",
        "Election/Observe",
        "Health/Check",
        "Health/List",
        "Health/Watch",
        "Insight/Busiest",
    }
)
"""Read-only methods. Snapshot is left out on purpose, because it exposes all data."""

_LOGGED_FIELDS: Final = frozenset(
    {
        "ID",
        "TTL",
        "action",
        "alarm",
        "isLearner",
        "lease",
        "memberID",
        "name",
        "peerURLs",
        "physical",
        "revision",
        "role",
        "targetID",
        "user",
        "version",
    }
)
"""Allowlist of the fields logged for other requests. A denylist would miss the next secret."""


_IDS: Final = frozenset({"ID", "lease", "memberID", "targetID"})
_PERMISSIONS: Final = {0: "read", 1: "write", 2: "readwrite"}
KEY_BYTES_MAX: Final = 1024
INSPECTED_PARTS_MAX: Final = 4096
"""Compares and operations inspected in an untrusted request. More would block the event loop."""
LISTED_MAX: Final = 16
"""Member URLs listed per request. Even an unauthenticated client can send many."""

_ACTIONS: Final = {
    "Compare": "compare",
    "PutRequest": "put",
    "RangeRequest": "range",
    "DeleteRangeRequest": "delete",
    "WatchCreateRequest": "watch",
    "AuthRoleRevokePermissionRequest": "revoke",
    "UnlockRequest": "unlock",
}
"""Action by message name, not class: auth requests have an API class and a Raft log class."""
_LEADER_ACTIONS: Final = {"ProclaimRequest": "put", "ResignRequest": "delete"}


class Touch(NamedTuple):
    """An action on a key range."""

    action: str
    """One of `_ACTIONS`, or `grant`."""
    key: bytes
    range_end: bytes = b""

    @property
    def is_write(self) -> bool:
        return self.action in {"put", "delete"}

    def overlaps(self, prefix: bytes) -> bool:
        """Return whether the range can contain a key with this prefix."""
        if not self.range_end:
            return self.key.startswith(prefix)
        end = prefix_end(prefix)
        return (self.range_end == EVERYTHING_AFTER or self.range_end > prefix) and (
            end == EVERYTHING_AFTER or self.key < end
        )


def touched(request: Any, parts_max: int | None = None) -> Iterator[Touch]:
    """Yield the key ranges that a request accesses; of a transaction, those of its first parts."""
    name = type(request).__name__
    action = _ACTIONS.get(name)
    if action is not None:
        yield Touch(action, request.key, getattr(request, "range_end", b""))
    elif name == "TxnRequest":
        for kind, part in islice(txn_parts(request), parts_max):
            if kind != "request_txn":  # `txn_parts` yields its compares and operations too
                yield from touched(part)
    elif name in _LEADER_ACTIONS:
        yield Touch(_LEADER_ACTIONS[name], request.leader.key)
    elif name in {"LockRequest", "CampaignRequest"}:
        prefix = request.name + b"/"
        if request.lease:
            yield Touch("put", b"%b%x" % (prefix, request.lease))
        else:  # the key is named after a lease that the member grants
            yield Touch("put", prefix, prefix_end(prefix))
    elif name == "AuthRoleGrantPermissionRequest":
        yield Touch("grant", request.perm.key, request.perm.range_end)


def has_more_parts(txn: Any, parts_max: int) -> bool:
    return any(islice(txn_parts(txn), parts_max, parts_max + 1))


def loggable_fields(request: Any) -> dict[str, object]:
    """Return the loggable fields of a non-KV request."""
    fields = {
        field.name: _format_value(field.name, value)
        for field, value in request.ListFields()
        if field.name in _LOGGED_FIELDS
    }
    if type(request).__name__ == "AuthRoleGrantPermissionRequest":
        fields["permission"] = _PERMISSIONS.get(request.perm.permType, request.perm.permType)
    return fields


def text_of(key: bytes) -> str:
    """Format a key as text, escaping invalid UTF-8 and marking truncation."""
    text = key[:KEY_BYTES_MAX].decode(errors="backslashreplace")
    return text if len(key) <= KEY_BYTES_MAX else f"{text}… ({len(key)} bytes)"


def _format_value(name: str, value: Any) -> object:
    if isinstance(value, bytes):
        return text_of(value)
    if isinstance(value, str):
        return text_of(value.encode())
    if name in _IDS:
        return f"{value:x}"  # as etcdctl prints them
    return (
        value
        if isinstance(value, int)
        else [_format_value(name, item) for item in value[:LISTED_MAX]]
    )
