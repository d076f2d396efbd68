"""Cron schedules in UTC, with the syntax of Debian's cron; parsed by cronsim.

    minute hour day-of-month month day-of-week      0 */6 * * *     30 2 * * mon-fri

UTC has no daylight saving time, so no hour is skipped or repeated.
"""

import re
from datetime import UTC, datetime
from typing import Final

from cronsim import CronSim, CronSimError

from kvorum.errors import ConfigError

_MACROS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_SYNTAX: Final = (
    "five fields are needed: minute (0-59), hour (0-23), day of the month (1-31), month (1-12 or"
    ' jan-dec) and day of the week (0-7 or sun-sat), such as "0 */6 * * *"'
)
_VALUE: Final = r"(?:[0-9]+|[A-Za-z]{3})"
_STANDARD_TERM: Final = re.compile(rf"(?:\*|{_VALUE}(?:-{_VALUE})?)(?:/[0-9]+)?")
_EPOCH: Final = datetime(2024, 1, 1, tzinfo=UTC)


class Schedule:
    """A cron expression.

    Raises:
        ConfigError: it is invalid, or names a date that never occurs.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        self._fields = _MACROS.get(text.strip(), text).split()
        if len(self._fields) != 5:  # cronsim would read a sixth as seconds
            raise ConfigError(f"schedule {text!r}: {_SYNTAX}")
        self.next(_EPOCH)  # raises if it is invalid

    def next(self, after: datetime) -> datetime:
        """Return the first due time later than `after`."""
        try:
            return next(CronSim(" ".join(self._fields), after.astimezone(UTC)))
        except CronSimError as error:
            raise ConfigError(f"schedule {self.text!r}: {str(error).lower()}; {_SYNTAX}") from None
        except StopIteration:
            raise ConfigError(f"schedule {self.text!r}: that day never comes") from None

    def for_kubernetes(self) -> str:
        """Return the expression for a CronJob, where Sunday is only 0.

        Raises:
            ConfigError: it uses an extension that Kubernetes lacks, such as `L` or `#`.
        """
        for term in ",".join(self._fields).split(","):
            if not _STANDARD_TERM.fullmatch(term):
                raise ConfigError(f"schedule {self.text!r}: Kubernetes does not support {term!r}")
        weekdays = ",".join(map(_sunday_as_zero, self._fields[4].split(",")))
        return " ".join([*self._fields[:4], weekdays])


def _sunday_as_zero(term: str) -> str:
    if "7" not in term.partition("/")[0]:
        return term
    days = CronSim(f"0 0 * * {term}", _EPOCH).weekdays
    return ",".join(sorted({str(day % 7) for day in days if isinstance(day, int)}))
