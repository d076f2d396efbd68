"""The auth revisions at which users' JWTs were invalidated.

A JWT cannot be recalled, but it names the auth revision of its login. A password change, the
deletion of a user and `auth disable` invalidate the tokens of earlier revisions. Stock's rows have
no room for that. So it is stored in a file of its own, before the commit that has the change, and
sent in a field of the Raft snapshot that stock ignores.

While stock etcd runs on the data directory it records nothing, and its snapshots carry nothing. So
what is recorded holds, but the record may be incomplete.
"""

from contextlib import suppress
from hashlib import sha256
from typing import Final, final

from kvorum.files.pinned import FilesLostError
from kvorum.golang import json as gojson
from kvorum.storage.backend import Backend
from kvorum.storage.logout_file import (
    EVERYONE,
    NAME,
    check_logouts,
    merged,
    read_logouts,
    write_logouts,
)

_FIELD: Final = "KvorumLogouts"
_WHAT: Final = "v2 store"


@final
class Logouts:
    """The oldest valid token revision of each user."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._path = backend.path.with_name(NAME)
        self._revisions = read_logouts(self._path)

    def __len__(self) -> int:
        return len(self._revisions)

    def add(self, user_name: bytes | None, revision: int) -> None:
        """Invalidate a user's tokens before `revision`, or with None everyone's."""
        if user_name is None:
            self._revisions = merged(self._revisions, {EVERYONE: revision})
        else:
            self._revisions[_key(user_name)] = revision
        self._backend.commit_after(self._save)

    def covers(self, user_name: bytes, token_revision: int) -> bool:
        """Return whether a user's token from that auth revision has been invalidated."""
        revisions = self._revisions
        return token_revision < max(revisions.get(_key(user_name), 0), revisions.get(EVERYONE, 0))

    def add_to(self, snapshot_data: bytes) -> bytes:
        """Return the data of a Raft snapshot with this record."""
        if not self._revisions:
            return snapshot_data
        return gojson.dumps(gojson.loads_object(snapshot_data, _WHAT) | {_FIELD: self._revisions})

    def merge(self, snapshot_data: bytes | None) -> None:
        """Add the record of a Raft snapshot, if it has one. Raises DecodeError."""
        self._revisions = merged(self._revisions, logouts_in(snapshot_data))
        if self._revisions:  # also if it adds nothing: a snapshot drops the open batch
            self._backend.commit_after(self._save)

    def _save(self) -> None:
        """Write the file, on the committer's thread. Revisions of later batches do no harm."""
        with suppress(FilesLostError):  # the commit must go on, for a last snapshot
            write_logouts(self._path, self._revisions.copy())


def logouts_in(snapshot_data: bytes | None) -> dict[str, int]:
    """Return the record of a Raft snapshot, which may be empty. Raises DecodeError."""
    fields = gojson.loads_object(snapshot_data, _WHAT) if snapshot_data else {}
    return check_logouts(fields.get(_FIELD, {}))


def _key(user_name: bytes) -> str:
    """Return a user's key in the record: text, although a name may be any bytes."""
    return sha256(user_name).hexdigest()
