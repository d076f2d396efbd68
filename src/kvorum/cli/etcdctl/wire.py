"""The messages of the commonest commands, without the message classes.

Importing protobuf takes as long as three runs of stock etcdctl.

Source: kvorum/proto/rpc.proto, kv.proto; the protobuf encoding specification.
"""

from collections.abc import Mapping
lazy from typing import Any

lazy from kvorum.client.calls import methods

BY_HAND_FORMS = ("simple", "table")
"""The other output formats print whole messages, and so need their classes."""
BY_HAND_BYTES_MAX = 32 * 1024
"""Above this size, importing and using the message classes is faster."""

type Schema = Mapping[int, tuple[str, Any]]
"""The name and type of each field that `BY_HAND_FORMS` print. A list marks a repeated field."""

_KV: Schema = {1: ("key", bytes), 5: ("value", bytes)}
_MEMBER: Schema = {
    1: ("ID", int),
    2: ("name", str),
    3: ("peerURLs", [str]),
    4: ("clientURLs", [str]),
    5: ("isLearner", int),
}


def _int64(value: int = 0) -> int:
    """Convert a signed field. In a schema, `int` marks an unsigned one."""
    return value - 2**64 if value >= 2**63 else value


class Rpc:
    """A unary method.

    Args:
        name: Its name in `kvorum.client.calls.methods`.
        path: Its path, without the package.
        request: The names of the request's fields, from number 1.
        response: The fields of the response.
        is_read: Whether it is safe to repeat.
    """

    def __init__(
        self, name: str, path: str, request: str, response: Schema, *, is_read: bool = True
    ) -> None:
        self.name, self.path, self.is_read = name, f"/etcdserverpb.{path}", is_read
        self.request, self.response = request.split(), response

    def encode(self, fields: Mapping[str, int | bytes]) -> bytes:
        """Encode a request.

        Zero and empty fields are omitted, as protobuf does: stock treats an explicit empty
        `range_end` differently from an absent one.
        """
        parts = []
        for number, name in enumerate(self.request, 1):
            if value := fields.get(name):
                if isinstance(value, bytes):
                    parts += [_varint(number << 3 | 2), _varint(len(value)), value]
                else:
                    parts += [_varint(number << 3), _varint(value)]
        return b"".join(parts)

    def decode(self, data: bytes, form: str = "simple") -> Any:
        """Decode a response for an output format. Protobuf gets those that are large or unusual.

        Raises:
            StatusError: It is malformed.
        """
        if form in BY_HAND_FORMS and len(data) <= BY_HAND_BYTES_MAX:
            try:
                return _Message(self.response, data)
            except ValueError, IndexError:
                pass
        return methods.decode(getattr(methods, self.name), data)


RANGE = Rpc(
    "RANGE",
    "KV/Range",
    "key range_end limit revision sort_order sort_target serializable keys_only count_only "
    "min_mod_revision max_mod_revision min_create_revision max_create_revision",
    {2: ("kvs", [_KV])},
)
PUT = Rpc(
    "PUT",
    "KV/Put",
    "key value lease prev_kv ignore_value ignore_lease",
    {2: ("prev_kv", _KV)},
    is_read=False,
)
DELETE_RANGE = Rpc(
    "DELETE_RANGE",
    "KV/DeleteRange",
    "key range_end prev_kv",
    {2: ("deleted", _int64), 3: ("prev_kvs", [_KV])},
    is_read=False,
)
MEMBER_LIST = Rpc("MEMBER_LIST", "Cluster/MemberList", "linearizable", {2: ("members", [_MEMBER])})
ALARM_GET = Rpc(
    "ALARM_GET",
    "Maintenance/Alarm",
    "",
    {2: ("alarms", [{1: ("memberID", int), 2: ("alarm", _int64)}])},
)
HASH_KV = Rpc(
    "HASH_KV", "Maintenance/HashKV", "revision", {2: ("hash", int), 4: ("hash_revision", _int64)}
)
STATUS = Rpc(
    "STATUS",
    "Maintenance/Status",
    "",
    {
        1: ("header", {2: ("member_id", int)}),
        2: ("version", str),
        3: ("dbSize", _int64),
        4: ("leader", int),
        5: ("raftIndex", int),
        6: ("raftTerm", int),
        7: ("raftAppliedIndex", int),
        8: ("errors", [str]),
        9: ("dbSizeInUse", _int64),
        10: ("isLearner", int),
        11: ("storageVersion", str),
        12: ("dbSizeQuota", _int64),
        13: ("downgradeInfo", {1: ("enabled", int), 2: ("targetVersion", str)}),
    },
)


class _Message:
    """Has a message's attributes. An absent submessage is empty, as in protobuf."""

    def __init__(self, schema: Schema, data: bytes) -> None:
        fields: dict[str, Any] = vars(self)
        for name, kind in schema.values():
            fields[name] = _default(kind)
        self._present: set[str] = set()
        at = 0
        value: int | bytes
        while at < len(data):
            # A tag is `field << 3 | wire type`. A varint follows: type 0's value, or 2's length.
            tag, at = _read_varint(data, at)
            number, at = _read_varint(data, at)
            value = number
            if tag & 7 == 2 and at + number <= len(data):
                value, at = data[at : at + number], at + number
            elif tag & 7:
                raise ValueError("a truncated field, or one of fixed size")
            if tag >> 3 in schema:
                name, kind = schema[tag >> 3]
                self._present.add(name)
                if isinstance(kind, list):
                    fields[name].append(_convert(kind[0], value))
                else:
                    fields[name] = _convert(kind, value)

    def HasField(self, name: str) -> bool:
        return name in self._present


def _default(kind: Any) -> object:
    """Return the value of an absent field. `kind` is its type in a `Schema`."""
    if isinstance(kind, list):
        return []
    return kind() if callable(kind) else _Message(kind, b"")


def _convert(kind: Any, value: int | bytes) -> object:
    """Convert a varint, or the bytes of a field with a length, to its type in a `Schema`."""
    if (kind in (int, _int64)) != isinstance(value, int):
        raise ValueError("a field of the wrong type")
    if isinstance(value, int):
        return kind(value)
    if kind is bytes:
        return value
    return value.decode() if kind is str else _Message(kind, value)


def _varint(value: int) -> bytes:
    value &= 2**64 - 1
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the varint at offset `at`, and the offset after it."""
    value = shift = 0
    while data[at] > 0x7F:
        value |= (data[at] & 0x7F) << shift
        shift += 7
        at += 1
    return value | data[at] << shift, at + 1
