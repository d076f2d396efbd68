"""The auth revisions at which users' JWTs were invalidated.

A JWT cannot be recalled, but it names the auth revision of its login. A password change, the
deletion of a user and `auth disable` invalidate the tokens of earlier revisions. Stock's rows have
no room for that, so it is stored in Kvorum's own table, which a bbolt snapshot lacks and releases
up to 0.4.0 clear. So what is recorded holds, but the record may be incomplete.
"""

from __future__ import annotations

from hashlib import sha256
from itertools import chain
from typing import Final, final

from kvorum.storage import Backend
from kvorum.storage.buckets import LOGOUT_PREFIX, MARKS, decode_u64, encode_u64

_EVERYONE: Final = LOGOUT_PREFIX


@final
class Logouts:
    """The oldest valid token revision of each user."""

    def __init__(self) -> None:
        self._revisions: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self._revisions)

    def merge(self, backend: Backend) -> None:
        """Load the rows of a database, and add to it those of the database that it replaces."""
        known, rows = self._revisions, chain.from_iterable(backend.scan(MARKS))
        self._revisions = {
            key: decode_u64(value) for key, value in rows if key.startswith(LOGOUT_PREFIX)
        }
        for key, revision in known.items():
            if revision > self._valid_since(key):
                self._put(backend, key, revision)

    def add(self, backend: Backend, user_name: bytes | None, revision: int) -> None:
        """Invalidate a user's tokens before `revision`, or with None everyone's."""
        if user_name is None:
            for key in self._revisions:
                backend.delete(MARKS, key)
            self._revisions.clear()
        self._put(backend, _EVERYONE if user_name is None else _key(user_name), revision)

    def covers(self, user_name: bytes, token_revision: int) -> bool:
        return token_revision < self._valid_since(_key(user_name))

    def _valid_since(self, key: bytes) -> int:
        return max(self._revisions.get(key, 0), self._revisions.get(_EVERYONE, 0))

    def _put(self, backend: Backend, key: bytes, revision: int) -> None:
        self._revisions[key] = revision
        backend.put(MARKS, key, encode_u64(revision))


def _key(user_name: bytes) -> bytes:
    return LOGOUT_PREFIX + sha256(user_name).digest()  # a name can exceed LMDB's key size
