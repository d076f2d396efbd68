"""What the backup service tells of itself: for its status page and for /metrics."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any, Final

from kvorum.clock import monotonic_s

_TEXTS: Final = {
    "covered_revision": "Newest revision of the cluster that is stored.",
    "seconds_behind": "Time for which the stored changes have not been known to be complete.",
    "full_revision": "Revision of the newest full backup.",
    "full_time_seconds": "When the newest full backup was taken, since 1970.",
    "full_size_bytes": "Size of the newest full backup in the store.",
    "full_backups_total": "Full backups taken.",
    "full_due_time_seconds": "When the next full backup is or was due, since 1970.",
    "gaps_total": "Times that the chain of revisions broke.",
    "pieces_total": "Pieces of changes stored.",
    "pieces_size_bytes_total": "Bytes of the stored pieces.",
    "proved_revision": "Revision up to which a restored copy was compared with a member.",
    "failures_total": "Attempts that failed.",
    "stores_differ": "1 while a store lacks what the other one has.",
    "healthy": "1 while everything that changes is stored in time.",
}


@dataclass(slots=True)
class Figures:
    """Figures of one run of the service."""

    healthy_s_max: float
    """Behind by more, the service is not healthy."""
    covered_revision: int = 0
    full_revision: int = 0
    full_time_seconds: float = 0.0
    full_size_bytes: int = 0
    full_backups_total: int = 0
    full_due_time_seconds: float = 0.0
    gaps_total: int = 0
    pieces_total: int = 0
    pieces_size_bytes_total: int = 0
    proved_revision: int = 0
    failures_total: int = 0
    stores_differ: int = 0
    next_full: str = ""
    last_error: str = ""
    """Of the newest failure; empty after the next success."""
    complete_s: float = 0.0
    """When all that had changed was stored, by the monotonic clock."""

    def covered(self, revision: int) -> None:
        """Everything up to `revision` is stored, and there is no more."""
        self.covered_revision = revision
        self.complete_s = monotonic_s()

    def failed(self, error: Exception) -> None:
        self.failures_total += 1
        self.last_error = str(error)

    @property
    def seconds_behind(self) -> float:
        return round(monotonic_s() - self.complete_s, 3)

    @property
    def healthy(self) -> bool:
        return self.full_backups_total > 0 and self.seconds_behind <= self.healthy_s_max

    def document(self) -> dict[str, Any]:
        """All of them, for programs."""
        found = asdict(self) | {"seconds_behind": self.seconds_behind, "healthy": self.healthy}
        del found["complete_s"], found["healthy_s_max"]
        return found

    def metrics(self) -> str:
        """In the text format of Prometheus."""
        found = self.document()
        lines = []
        for name, text in _TEXTS.items():
            full = f"kvorum_backup_{name}"
            kind = "counter" if name.endswith("_total") else "gauge"
            value = float(found[name])
            lines += [f"# HELP {full} {text}", f"# TYPE {full} {kind}", f"{full} {value:.15g}"]
        return "\n".join(lines) + "\n"
