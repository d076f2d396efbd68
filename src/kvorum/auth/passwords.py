"""bcrypt password hashes, in the form that Go's bcrypt writes."""

import hashlib
import hmac
import secrets
from functools import cache
from typing import Final, final

import bcrypt

PASSWORD_BYTES_MAX: Final = 72
"""bcrypt ignores any further bytes."""

COST: Final = 10
"""Source: default of --bcrypt-cost."""

REMEMBERED_MAX: Final = 10_000
"""The size of the cache of verified passwords."""

_COST: Final = slice(4, 6)
_SALT: Final = slice(7, 29)
"""The fields of a hash, which begins with `$2a$10$`."""


def hash_password(password: bytes, cost: int = COST) -> bytes:
    """Hash a password with a new salt. Deliberately slow: 50 ms or more."""
    return bcrypt.hashpw(password[:PASSWORD_BYTES_MAX], bcrypt.gensalt(cost, b"2a"))


def rehash_password(password: bytes, old: bytes, cost: int = COST) -> bytes:
    """Hash a user's next password. The same text keeps its salt, which `is_same_password` sees."""
    if not is_password(password, old):
        return hash_password(password, cost)
    if old[_COST] == b"%02d" % cost:
        return old
    return bcrypt.hashpw(password[:PASSWORD_BYTES_MAX], b"$2a$%02d$" % cost + old[_SALT])


def is_same_password(old: bytes, new: bytes) -> bool:
    """Return whether two hashes are known to be of one text, as `rehash_password` leaves them."""
    return old == new or (old[_SALT] == new[_SALT] and old[_COST] != new[_COST])


def is_password(password: bytes, hashed: bytes) -> bool:
    """Verify a password against its hash. As slow as `hash_password`."""
    try:
        return bcrypt.checkpw(password[:PASSWORD_BYTES_MAX], hashed)
    except ValueError:  # not a bcrypt hash: nothing matches it
        return False


@cache
def dummy_hash(cost: int) -> bytes:
    """Return the dummy hash for unknown users, so that timing does not reveal who exists."""
    return hash_password(secrets.token_bytes(16), cost)


@final
class PasswordCache:
    """A cache of verified passwords, so that a thousand logins of one user cost one bcrypt.

    It stores digests under a per-process key. A wrong password always pays for bcrypt, so guessing
    gets no cheaper.
    """

    def __init__(self) -> None:
        self._key = secrets.token_bytes(32)
        self._digests: dict[bytes, bytes] = {}

    def has(self, password: bytes, hashed: bytes) -> bool:
        known = self._digests.get(hashed)
        return known is not None and hmac.compare_digest(known, self._digest(password, hashed))

    def add(self, password: bytes, hashed: bytes) -> None:
        if len(self._digests) >= REMEMBERED_MAX:
            del self._digests[next(iter(self._digests))]
        self._digests[hashed] = self._digest(password, hashed)

    def _digest(self, password: bytes, hashed: bytes) -> bytes:
        return hashlib.blake2b(hashed + password[:PASSWORD_BYTES_MAX], key=self._key).digest()
