"""The data of a Raft entry: an `InternalRaftRequest`, built around a client's bytes.

If a request is canonically encoded, its bytes are embedded as they are: the field's tag and length,
the bytes, and a header with the request ID.

Source: docs/facts/peer.md, "Raft requests"; docs/facts/disk.md, "Entry payloads".
"""

from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.errors import DecodeError
from kvorum.proto import strict
from kvorum.proto.etcdserver_pb2 import Request as V2Request
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.rpc_pb2 import PutRequest
from kvorum.proto.wire import continued, delimited, varint

PUT: Final = b"\x22"
DELETE_RANGE: Final = b"\x2a"
TXN: Final = b"\x32"
COMPACTION: Final = b"\x3a"
LEASE_GRANT: Final = b"\x42"
LEASE_REVOKE: Final = b"\x4a"
ALARM: Final = b"\x52"
LEASE_CHECKPOINT: Final = b"\x5a"
AUTHENTICATE: Final = varint(1012 << 3 | 2)
CLUSTER_VERSION_SET: Final = varint(1300 << 3 | 2)
CLUSTER_MEMBER_ATTR_SET: Final = varint(1301 << 3 | 2)
DOWNGRADE_INFO_SET: Final = varint(1302 << 3 | 2)

APPLIED_FIELDS: Final = (
    "put",
    "delete_range",
    "txn",
    "compaction",
    "lease_grant",
    "lease_revoke",
    "alarm",
    "lease_checkpoint",
    "authenticate",
    "cluster_version_set",
    "cluster_member_attr_set",
    "downgrade_info_set",
)
"""Fields of InternalRaftRequest that change keys, leases, alarms, logins or the membership."""

AUTH_CHANGES: Final = (
    "auth_enable",
    "auth_disable",
    "auth_user_add",
    "auth_user_delete",
    "auth_user_change_password",
    "auth_user_grant_role",
    "auth_user_revoke_role",
    "auth_role_add",
    "auth_role_delete",
    "auth_role_grant_permission",
    "auth_role_revoke_permission",
)
"""The fields that change users, roles, or whether auth is enabled."""

UNCHANGING_FIELDS: Final = (
    "auth_status",
    "auth_user_get",
    "auth_user_list",
    "auth_role_get",
    "auth_role_list",
)
"""Reads that stock members send through Raft. Only the proposer needs the result."""

KNOWN_FIELDS: Final = frozenset((*APPLIED_FIELDS, *AUTH_CHANGES, *UNCHANGING_FIELDS))
"""The requests that a member can apply."""

_HEADER: Final = varint(100 << 3 | 2)


def tag_of(field: str) -> bytes:
    """Return the tag of a request without a constant here, by its field name."""
    return varint(InternalRaftRequest.DESCRIPTOR.fields_by_name[field].number << 3 | 2)


def canonical(request: Any, raw: bytes) -> bytes:
    """Return a request's canonical encoding, as a client library would write it.

    Members parse other encodings differently: a repeated field may be merged or replaced, and one
    of the wrong type is skipped here but crashes a stock member. A typical put costs 0.4 µs, other
    requests 1 µs or more.

    `request` was parsed from the client's bytes, `raw`. Its unknown fields are discarded.

    Raises:
        DecodeError: `raw` has an error that the protobuf library ignores.
    """
    if request.__class__ is PutRequest:
        key, value = len(request.key), len(request.value)
        # If the key and value fill `raw`, it has no other field.
        if key and value and len(raw) == 2 + len(varint(key)) + key + len(varint(value)) + value:
            return raw
    request.DiscardUnknownFields()
    written: bytes = request.SerializeToString()
    if written != raw and (reason := strict.fault(request.__class__, raw)) is not None:
        raise DecodeError(reason)
    return written


def auth_header(user: bytes, auth_revision: int) -> bytes:
    """Encode the auth fields of an entry's header: the user and the auth revision."""
    return delimited(b"\x12", user) + b"\x18" + varint(auth_revision)


def encode(tag: bytes, request: bytes, request_id: int, auth_fields: bytes = b"") -> bytes:
    """Encode the data of an entry.

    Args:
        tag: the request's field in InternalRaftRequest: one of the constants above.
        request: the encoded request.
        request_id: unique in the cluster, so that the proposer recognizes the entry.
        auth_fields: the result of `auth_header`; empty while authentication is disabled.
    """
    size = varint(len(request))
    if auth_fields or request_id < 0x4000:  # otherwise most of the header is cached
        header = b"\x08%b%b" % (varint(request_id), auth_fields)
        return b"%b%b%b%b%b%b" % (tag, size, request, _HEADER, varint(len(header)), header)
    head, last_digits = _around_digits(request_id >> 14)
    return b"".join((tag, size, request, head, continued(request_id), last_digits))


@lru_cache(maxsize=64)
def _around_digits(high: int) -> tuple[bytes, bytes]:
    """Return the header bytes before and after a request ID's two lowest varint bytes.

    `high` is the rest of the ID, which rarely changes since IDs are sequential.
    """
    last_digits = varint(high)
    return _HEADER + bytes((len(last_digits) + 3,)) + b"\x08", last_digits


def decode(data: bytes) -> InternalRaftRequest | V2Request:
    """Decode the request in an entry's data.

    Members up to 3.5 also write bare v2 requests. These do not parse as InternalRaftRequest, and
    have a method.

    Raises:
        DecodeError: it is neither. Skipping it would lose a write that other members have.
    """
    try:
        request: InternalRaftRequest = strict.parse(InternalRaftRequest, data)
    except DecodeError as error:
        with suppress(ProtobufDecodeError):
            old = V2Request.FromString(data)
            if old.HasField("Method"):
                return old
        raise DecodeError(f"an entry of {len(data)} bytes is not a request: {error}") from error
    return request
