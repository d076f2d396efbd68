"""What a member does once it knows that its database is damaged.

Each read that meets the damage fails by itself, with `Unavailable`. The member goes on voting. If
there are other voters, it is not ready, and takes a peer's database (`embed.repair`). Otherwise
only a clean scrub or a leader's snapshot ends that state.
"""

import asyncio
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
REPAIR: Final = "none while a peer has a sound database: this member takes a copy"
RESCUE: Final = "compact the row away, restore a backup, or run `kvorum restore --from-data-dir`"


class Damage:
    """Whether the database is known to be damaged.

    Attributes:
        reports_count: how often damage has been met since the start.
        found: set while the damage is known.
    """

    def __init__(self, store: Store, *, is_only_voter: Callable[[], bool], log: Logger) -> None:
        self._store = store
        self._is_only_voter = is_only_voter
        self._log = log
        self._logged: set[str] = set()
        self.reports_count = 0
        self.found = asyncio.Event()

    @property
    def is_known(self) -> bool:
        return self.found.is_set()

    def report(self, error: CorruptionError) -> None:
        """Take note of damage. Each place is logged once."""
        self.reports_count += 1
        self.found.set()
        self._store.is_damaged = True
        if error.reason in self._logged or len(self._logged) >= LOGGED_MAX:
            return
        self._logged.add(error.reason)
        self._log.error(
            "the database is damaged",
            path=str(self._store.backend.path),
            error=error.reason,
            **(self._describe(*error.row) if isinstance(error, DamagedRowError) else {}),
            remedy=RESCUE if self._is_only_voter() else REPAIR,
        )

    def _describe(self, row: bytes, stored: bytes) -> dict[str, Any]:
        """Return a damaged row's revision and key, if the index confirms what the row says."""
        with suppress(CorruptionError):
            key, revision = key_of(stored), main_of(row)
            if self._store.index.row_at(key, revision) == row:
                return {"key": key.decode(errors="backslashreplace"), "revision": revision}
        return {}

    def end(self) -> None:
        """Clear the damage, after a full check (`scrubber`) found none, or with a new database."""
        if self.is_known:
            self._log.info("the database is no longer damaged")
        self._logged.clear()
        self.found.clear()
        self._store.is_damaged = False
