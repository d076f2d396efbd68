"""The safety checks of one run: those that the operator skips, and those that could not be made."""

from collections.abc import Set
from dataclasses import dataclass, field

from kvorum.ops.operation.errors import ProgressCallback, RefusedError

CHECKSUM_CHECK = "checksum"


@dataclass
class Checks:
    """Implements `--skip-check`, and collects what a `--dry-run` could not check."""

    report_progress: ProgressCallback
    skipped: Set[str] = frozenset()
    unchecked: list[str] = field(default_factory=list)
    """The checks that this run should have made, and could not."""

    def refuse(
        self, name: str, reason: str, instead: str, skip_if: str = "To go on regardless"
    ) -> None:
        """Raise RefusedError for the failed check `name`, unless the operator skips it."""
        if name not in self.skipped:
            raise RefusedError(reason, f"{instead}. {skip_if}, add --skip-check={name}")
        self.report_skipped(name, reason)

    def report_skipped(self, name: str, reason: str) -> None:
        """Say what a skipped check would have refused."""
        self.report_progress(f"skipped the check '{name}' (--skip-check): {reason}")

    def not_checked(self, what: str) -> None:
        """Record a check that could not be made. A dry run then exits with 4."""
        if what not in self.unchecked:
            self.unchecked.append(what)
            self.report_progress(f"not checked: {what}")
