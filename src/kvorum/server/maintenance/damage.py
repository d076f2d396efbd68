"""What a member does once it knows that its database is damaged.

Each read that meets the damage fails by itself, with `Unavailable`. The member goes on voting, so
damage never costs a quorum. But if there are other voters, it is not ready and hands over the
leadership, because its snapshots would fail. Only a clean scrub ends that state.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from kvorum.errors import CorruptionError
from kvorum.logs.logger import Logger
from kvorum.mvcc.keyvalue import key_of
from kvorum.mvcc.revision import main_of
from kvorum.mvcc.store import Store
from kvorum.storage.damage import DamagedRowError

LOGGED_MAX: Final = 100
"""Further places are not logged."""
REPLACE: Final = "replace this member with `kvorum member replace`"
RESCUE: Final = (
    "restore a backup, or rescue the sound rows with `kvorum restore --from-data-dir`;"
    " `kvorum member replace` needs other voters"
)


class Damage:
    """Whether the database is known to be damaged.

    Args:
        hand_over: starts a transfer of the leadership, if this member has it and another can take
            it. Returns whether it did.

    Attributes:
        reports_count: how often damage has been met since the start.
    """

    def __init__(
        self,
        store: Store,
        *,
        is_only_voter: Callable[[], bool],
        hand_over: Callable[[], bool],
        log: Logger,
    ) -> None:
        self._store = store
        self._is_only_voter = is_only_voter
        self._hand_over = hand_over
        self._log = log
        self._logged: set[str] = set()
        self._has_handed_over = False
        self.reports_count = 0

    @property
    def is_known(self) -> bool:
        return bool(self._logged)

    def report(self, error: CorruptionError) -> None:
        """Take note of damage. Each place is logged once."""
        self.reports_count += 1
        if error.reason in self._logged or len(self._logged) >= LOGGED_MAX:
            return
        self._logged.add(error.reason)
        self._log.error(
            "the database is damaged",
            path=str(self._store.backend.path),
            error=error.reason,
            **(self._describe(*error.row) if isinstance(error, DamagedRowError) else {}),
            remedy=RESCUE if self._is_only_voter() else REPLACE,
        )

    def _describe(self, row: bytes, stored: bytes) -> dict[str, Any]:
        """Return a damaged row's revision and key, if the index confirms what the row says."""
        with suppress(CorruptionError):
            key, revision = key_of(stored), main_of(row)
            if self._store.index.row_at(key, revision) == row:
                return {"key": key.decode(errors="backslashreplace"), "revision": revision}
        return {}

    def end(self) -> None:
        """Take note of a clean scrub."""
        if self.is_known:
            self._log.info("the database is no longer damaged")
        self._logged.clear()
        self._has_handed_over = False

    def round(self) -> None:
        """Hand over the leadership only once, since all members may be damaged."""
        if self.is_known and not self._has_handed_over:
            self._has_handed_over = self._hand_over()
