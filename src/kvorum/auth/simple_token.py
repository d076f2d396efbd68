"""Simple auth tokens: random strings that every member maps to a user.

A new token is replicated through Raft, so it is valid on every member. A member drops it after
`--auth-token-ttl` without local use, at a restart, and when the user's password changes.

A token is 16 letters, a dot, and the index of its Raft entry (since 3.5, of the entry before). Only
the letters are secret and compared, so members of both forms accept each other's tokens.

Source: tokens of stock 3.4.23, 3.5.36 and 3.6.16.
"""

import secrets
import string
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, final

LETTERS: Final = 16
TOKENS_MAX: Final = 100_000
"""Beyond this the least recently used token is evicted, and its client logs in again."""


@final
class SimpleTokens:
    """Maps simple tokens to users. Its `repr` shows no token.

    Args:
        ttl_s: the idle timeout of a token.
        clock: a monotonic clock, in seconds.
    """

    def __init__(self, ttl_s: float, clock: Callable[[], float]) -> None:
        self._ttl_s = ttl_s
        self._clock = clock
        self._users: OrderedDict[bytes, tuple[bytes, float]] = OrderedDict()
        """The user and expiry of each token, in LRU order, which is also expiry order."""

    def __len__(self) -> int:
        return len(self._users)

    def add(self, letters: bytes, user: bytes) -> None:
        """Register a token from a Raft entry.

        Members that use JWTs propose logins with an empty token, which must not authenticate.
        """
        if len(letters) != LETTERS:
            return
        self._expire()
        self._users[letters] = user, self._clock() + self._ttl_s
        self._users.move_to_end(letters)
        if len(self._users) > TOKENS_MAX:
            self._users.popitem(last=False)

    def user(self, token: bytes) -> bytes | None:
        """Return the token's user and renew it, or None if it is unknown or expired."""
        letters = token.partition(b".")[0]
        found = self._users.get(letters)
        if found is None:
            return None
        user, end_s = found
        now_s = self._clock()
        if end_s <= now_s:
            self._expire()
            return None
        self._users[letters] = user, now_s + self._ttl_s
        self._users.move_to_end(letters)
        return user

    def forget(self, user: bytes | None) -> None:
        """Invalidate a user's tokens, or with None everyone's."""
        if user is None:
            self._users.clear()
            return
        for letters in [one for one, (name, _) in self._users.items() if name == user]:
            del self._users[letters]

    def _expire(self) -> None:
        now_s = self._clock()
        while self._users:
            letters, (_, end_s) = next(iter(self._users.items()))
            if end_s > now_s:
                return
            del self._users[letters]


def new_token_secret() -> bytes:
    """Generate the secret part of a token: 91 bits."""
    return "".join(secrets.choice(string.ascii_letters) for _ in range(LETTERS)).encode()


def index_of(token: bytes) -> int | None:
    """Return the Raft index in a simple token, or None if it is malformed."""
    letters, _, index = token.partition(b".")
    if len(letters) != LETTERS or not index.isdigit() or len(index) > 20:  # a uint64's digits
        return None
    return int(index)
