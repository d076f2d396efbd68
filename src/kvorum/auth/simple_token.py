"""Simple tokens: random letters, which every member keeps with the user they stand for.

The log hands a new token to all members, so that it is good at each. A member forgets it when it
was not used there for `--auth-token-ttl`, when it restarts, and when the user's password changes.

A token is 16 letters, a dot, and the index of the entry that brought it (from 3.6 on, of the entry
before). The letters alone are the secret, and are all that is looked at: members of both kinds know
each other's tokens.

Source: tokens of stock 3.4.23, 3.5.1 and 3.6.16.
"""

from __future__ import annotations

import secrets
import string
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, final

LETTERS: Final = 16
TOKENS_MAX: Final = 100_000
"""At the limit the one that was not used for longest is forgotten; its client logs in again."""


@final
class SimpleTokens:
    """Simple tokens, and the user that each stands for.

    A token's secret part is its key here; `repr` shows none.

    Args:
        ttl_s: how long an unused token is good.
        clock: monotonic, in seconds.
    """

    def __init__(self, ttl_s: float, clock: Callable[[], float]) -> None:
        self._ttl_s = ttl_s
        self._clock = clock
        self._users: OrderedDict[bytes, tuple[bytes, float]] = OrderedDict()
        """User and end of each, by its letters. Used ones move to the end: the ends ascend."""

    def __len__(self) -> int:
        return len(self._users)

    def add(self, letters: bytes, user: bytes) -> None:
        """A new token, as the log has it.

        Members that sign their tokens put a login without letters there: nobody may come by those.
        """
        if len(letters) != LETTERS:
            return
        self._expire()
        self._users[letters] = user, self._clock() + self._ttl_s
        self._users.move_to_end(letters)
        if len(self._users) > TOKENS_MAX:
            self._users.popitem(last=False)

    def user(self, token: bytes) -> bytes | None:
        """Whose token it is; its time begins anew. None: nobody's, or nobody's any more."""
        letters = token.partition(b".")[0]
        found = self._users.get(letters)
        if found is None:
            return None
        now_s = self._clock()
        if found[1] <= now_s:
            self._expire()
            return None
        self._users[letters] = found[0], now_s + self._ttl_s
        self._users.move_to_end(letters)
        return found[0]

    def forget(self, user: bytes | None) -> None:
        """End the tokens of a user; None: those of all."""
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


def new_letters() -> bytes:
    """The secret part of a new token: 91 bits."""
    return "".join(secrets.choice(string.ascii_letters) for _ in range(LETTERS)).encode()


def index_of(token: bytes) -> int | None:
    """The index that a simple token names; None: it has another form."""
    letters, _, index = token.partition(b".")
    if len(letters) != LETTERS or not index.isdigit() or len(index) > 20:
        return None
    return int(index)
