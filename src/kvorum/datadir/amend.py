"""Changes to a restored database, before any member of its cluster first starts.

They are in no Raft entry. That is safe because a restored Raft log begins with a snapshot, so every
later member gets the database itself.
"""

from contextlib import closing
from pathlib import Path

from kvorum.auth.store import ROOT, AuthStore
from kvorum.datadir.adoption import replace_rows
from kvorum.datadir.hashkv import compact_revision
from kvorum.datadir.inputs import open_input
from kvorum.mvcc.revision import main_of, row_key
from kvorum.proto.raft_auth_pb2 import (
    AuthRoleAddRequest,
    AuthUserAddRequest,
    AuthUserDeleteRequest,
    AuthUserGrantRoleRequest,
)
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import ALARM, KEY, META, SCHEDULED_COMPACT_REV


def read_revision(database: Path) -> int:
    """Return the latest revision, whose row a compaction may have removed."""
    with open_input(database) as rows:
        last = rows.last(KEY.name)
        return max(main_of(last[0]) if last else 0, compact_revision(rows))


def bump_revision_to(database: Path, revision: int) -> None:
    """Write the rows of `--bump-revision` and `--mark-compacted`, for an absolute revision."""
    with closing(Backend.open(database)) as backend:
        backend.put(KEY, row_key(revision), b"")
        backend.put(META, SCHEDULED_COMPACT_REV, row_key(revision))


def clear_alarms(database: Path) -> None:
    """Remove the alarms, which are about the members of the old cluster."""
    with open_input(database) as rows:
        if rows.last(ALARM.name) is None:  # opening it for writing would read every page
            return
    with closing(Backend.open(database)) as backend:
        replace_rows(backend, ALARM, [])


def enable_auth(database: Path, root_password: bytes) -> None:
    """Enable authentication, with this password for root. Other users and all roles stay."""
    with closing(Backend.open(database)) as backend:
        auth, roles = AuthStore(backend, has_newer_rules=True), [ROOT]
        auth.disable(None)  # the argument is a Raft request, which is not read
        if ROOT in auth.user_names():  # one that was added with --no-password cannot get one
            roles += auth.user(ROOT).roles
            auth.user_delete(AuthUserDeleteRequest(name=ROOT))
        if ROOT not in auth.role_names():
            auth.role_add(AuthRoleAddRequest(name=ROOT))
        auth.user_add(AuthUserAddRequest(name=ROOT, password=root_password))
        for role in roles:
            auth.user_grant_role(AuthUserGrantRoleRequest(user=ROOT, role=role))
        auth.enable(None)
