"""What the backup service reports of itself: its status page, /metrics and its log."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

from kvorum.clock import monotonic_s
from kvorum.ops.errors import Say

_TEXTS: Final = {
    "covered_revision": "Newest revision of the cluster that can be restored.",
    "seconds_behind": "Age of the newest state of the cluster that is known to be stored whole.",
    "full_revision": "Revision of the newest full backup.",
    "full_time_seconds": "When the newest full backup was taken, since 1970.",
    "full_due_time_seconds": "When the next full backup is or was due, since 1970.",
    "full_size_bytes": "Size of the newest full backup in the store.",
    "full_backups_total": "Full backups taken.",
    "pieces_total": "Incremental segments stored.",
    "pieces_size_bytes_total": "Bytes of the stored segments.",
    "proved_revision": "Revision up to which the stored backup had the hash of a member.",
    "failures_total": "Attempts that failed.",
    "gaps_total": "Times that the chain of revisions broke, and a new full backup was needed.",
    "stores_differ": "1 while a store lacks what the other one has.",
    "healthy": "1 while a store can restore a recent revision of the cluster.",
}


def _silence(_: str) -> None:
    return


@dataclass(slots=True)
class Figures:
    """Figures of one run of the service."""

    healthy_s_max: float
    """Behind by more, the service is not healthy."""
    log: Say = _silence
    covered_revision: int = 0
    full_revision: int = 0
    full_time_seconds: float = 0.0
    full_due_time_seconds: float = 0.0
    full_size_bytes: int = 0
    full_backups_total: int = 0
    pieces_total: int = 0
    pieces_size_bytes_total: int = 0
    proved_revision: int = 0
    failures_total: int = 0
    gaps_total: int = 0
    stores_differ: int = 0
    next_full: str = ""
    lineage: str = ""
    is_restorable: bool = False
    """A store has an intact chain, and the capture continues it."""
    complete_s: float = field(default_factory=monotonic_s)
    """Every write that was acknowledged before this time is stored."""
    store_seen_s: float = field(default_factory=monotonic_s)
    """When a store last showed the chain, or took a part of it."""
    errors: dict[str, str] = field(default_factory=dict)
    """The failure of each activity that has not succeeded since, the newest last."""
    _logged: str = ""

    def say(self, text: str) -> None:
        """Log a line, unless it repeats the previous one."""
        if text != self._logged:
            self._logged = text
            self.log(text)

    def failed(self, activity: str, text: str) -> None:
        self.failures_total += 1
        if self.errors.pop(activity, None) != text:
            self.say(text)
        self.errors[activity] = text

    def succeeded(self, activity: str) -> None:
        self.errors.pop(activity, None)

    @property
    def last_error(self) -> str:
        return next(reversed([*self.errors.values()]), "")  # a copy: the page has its own thread

    @property
    def seconds_behind(self) -> float:
        return round(monotonic_s() - self.complete_s, 3)

    @property
    def healthy(self) -> bool:
        age_s = monotonic_s() - min(self.complete_s, self.store_seen_s)
        return self.is_restorable and age_s <= self.healthy_s_max

    def document(self) -> dict[str, Any]:
        """All of them, for programs."""
        return {
            name: getattr(self, name) for name in (*_TEXTS, "next_full", "lineage", "last_error")
        }

    def metrics(self) -> str:
        """In the text format of Prometheus."""
        lines = []
        for name, text in _TEXTS.items():
            full = f"kvorum_backup_{name}"
            kind = "counter" if name.endswith("_total") else "gauge"
            value = float(getattr(self, name))
            lines += [f"# HELP {full} {text}", f"# TYPE {full} {kind}", f"{full} {value:.17g}"]
        return "\n".join(lines) + "\n"
