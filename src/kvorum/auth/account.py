"""What an open stream must know of its user, long after its token has ended."""

from typing import final

from kvorum.auth.passwords import is_same_password


@final
class Account:
    """One user, from its creation to its deletion. A later user of the same name is another one."""

    def __init__(self, hashed: bytes) -> None:
        self.hashed = hashed
        self.password_changes = 0
        """The changes that this member has seen. Setting the same password again is not one."""
        self.is_deleted = False

    def set_password(self, hashed: bytes) -> None:
        self.password_changes += not is_same_password(self.hashed, hashed)
        self.hashed = hashed
