"""The buckets of a member's database, and their key encodings.

Names, keys and values are etcd's, byte for byte: the database hash covers all three, and must equal
a stock member's.

Source: etcd server/storage/schema; docs/facts/disk.md, "Buckets".
"""

import struct
from typing import Final, final

from kvorum.errors import DecodeError


@final
class Bucket:
    """A named table. `index` is its position in `BUCKETS`; compared by identity."""

    __slots__ = ("index", "name")

    def __init__(self, index: int, name: bytes) -> None:
        self.index = index
        self.name = name

    def __repr__(self) -> str:
        return f"Bucket({self.name.decode()})"


# Ordered by name, as the database hash visits them.
ALARM: Final = Bucket(0, b"alarm")
AUTH: Final = Bucket(1, b"auth")
AUTH_ROLES: Final = Bucket(2, b"authRoles")
AUTH_USERS: Final = Bucket(3, b"authUsers")
CLUSTER: Final = Bucket(4, b"cluster")
KEY: Final = Bucket(5, b"key")
LEASE: Final = Bucket(6, b"lease")
MEMBERS: Final = Bucket(7, b"members")
MEMBERS_REMOVED: Final = Bucket(8, b"members_removed")
META: Final = Bucket(9, b"meta")

BUCKETS: Final = (
    ALARM,
    AUTH,
    AUTH_ROLES,
    AUTH_USERS,
    CLUSTER,
    KEY,
    LEASE,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
)
assert [bucket.index for bucket in BUCKETS] == list(range(len(BUCKETS)))
assert [bucket.name for bucket in BUCKETS] == sorted(bucket.name for bucket in BUCKETS)

# Keys of `meta`.
CONSISTENT_INDEX: Final = b"consistent_index"  # u64
TERM: Final = b"term"  # u64
CONF_STATE: Final = b"confState"  # JSON
SCHEDULED_COMPACT_REV: Final = b"scheduledCompactRev"  # 17-byte revision
FINISHED_COMPACT_REV: Final = b"finishedCompactRev"  # 17-byte revision
STORAGE_VERSION: Final = b"storageVersion"  # text, from 3.6 on

# Keys of `auth`.
AUTH_ENABLED: Final = b"authEnabled"  # one byte, 1 or 0
AUTH_REVISION: Final = b"authRevision"  # u64

# Keys of `cluster`.
CLUSTER_VERSION: Final = b"clusterVersion"  # text
DOWNGRADE: Final = b"downgrade"  # JSON

REVISION_BYTES: Final = 17
TOMBSTONE_BYTES: Final = 18
_REVISION = struct.Struct(">qcq")
_I64 = struct.Struct(">q")
_U64 = struct.Struct(">Q")


def parse_revision_key(key: bytes) -> tuple[int, int, bool]:
    """Decode a key of the bucket `key` into `(main, sub, is_tombstone)`.

    Raises:
        DecodeError: the key is malformed.
    """
    if len(key) == REVISION_BYTES:
        main, mark, sub = _REVISION.unpack(key)
        tombstone = False
    elif len(key) == TOMBSTONE_BYTES and key.endswith(b"t"):
        main, mark, sub = _REVISION.unpack_from(key)
        tombstone = True
    else:
        raise DecodeError(f"{key.hex()} is not a revision")
    if mark != b"_":
        raise DecodeError(f"{key.hex()} is not a revision")
    return main, sub, tombstone


def lease_key(lease_id: int) -> bytes:
    """Encode a lease ID, which is signed, as a key of the bucket `lease`."""
    return _I64.pack(lease_id)


def parse_lease_key(key: bytes) -> int:
    """Decode a key of the bucket `lease`.

    Raises:
        DecodeError: the key is not 8 bytes long.
    """
    if len(key) != _I64.size:
        raise DecodeError(f"{key.hex()} is not a lease id")
    return int(_I64.unpack(key)[0])


def member_key(member_id: int) -> bytes:
    """Encode a member ID as a key: lowercase hex without leading zeros."""
    return b"%x" % member_id


def encode_u64(value: int) -> bytes:
    """Encode a consistent index, term or auth revision."""
    return _U64.pack(value)


def decode_u64(value: bytes) -> int:
    """Decode the result of `encode_u64`.

    Raises:
        DecodeError: the value is not 8 bytes long.
    """
    if len(value) != _U64.size:
        raise DecodeError(f"{value.hex()} is not a 64-bit number")
    return int(_U64.unpack(value)[0])
