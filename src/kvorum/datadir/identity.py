"""Gives a snapshot's database the identity of a new cluster during a restore.

Leases, alarms, users, roles, the cluster version and the rest of `meta` are unchanged.

Source: docs/facts/disk.md, "Buckets" and "Restored directories".
"""

from typing import Final

from kvorum.cluster.bootstrap import BOOTSTRAP_TERM, Bootstrap
from kvorum.datadir.adoption import replace_rows
from kvorum.datadir.stored_state import encode_conf_state
from kvorum.errors import ConfigError
from kvorum.mvcc.revision import check_row, main_of, row_key
from kvorum.proto.raftpb import ConfState
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import (
    CONF_STATE,
    CONSISTENT_INDEX,
    KEY,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
    SCHEDULED_COMPACT_REV,
    TERM,
    encode_u64,
    member_key,
)
from kvorum.storage.files import DatabaseFile

_REVISION_MAX: Final = (1 << 63) - 1


def bumped_row(source: DatabaseFile, amount: int) -> bytes:
    """Return the key of the snapshot's last row, with `amount` added to its revision.

    Raises:
        ConfigError: The bumped revision would overflow.
        CorruptionError: The snapshot's last row has an invalid key.
    """
    last = source.last(KEY.name)
    row = row_key(0) if last is None else last[0]
    check_row(row)
    main = main_of(row)
    if main + amount > _REVISION_MAX:
        raise ConfigError(
            f"--bump-revision {amount}: the backup is at revision {main}, and the "
            f"maximum revision is {_REVISION_MAX}"
        )
    return (main + amount).to_bytes(8, "big") + row[8:17]  # `_` and the sub revision


def put_identity(backend: Backend, cluster: Bootstrap, bump: bytes | None) -> None:
    """Put the new membership and Raft position, and `bump` (see `bumped_row`) as compacted."""
    members = [(member_key(member.id), member.encode()) for member in cluster.members]
    replace_rows(backend, MEMBERS, members)
    replace_rows(backend, MEMBERS_REMOVED, [])
    voters = [member.id for member in cluster.members]
    backend.put(META, CONSISTENT_INDEX, encode_u64(len(voters)))  # one bootstrap entry per member
    backend.put(META, TERM, encode_u64(BOOTSTRAP_TERM))
    backend.put(META, CONF_STATE, encode_conf_state(ConfState(voters=voters)))
    if bump is not None:
        backend.put(KEY, bump, b"")
        backend.put(META, SCHEDULED_COMPACT_REV, row_key(main_of(bump)))
