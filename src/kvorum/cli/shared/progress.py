"""A progress bar on stderr for long operations, shown only on a terminal.

    with ProgressBar("Restoring") as bar:
        work(progress=bar.report)

It appears after `DELAY_S` and is erased at the end, so that only the command's output remains.
"""

import os
import sys
from contextlib import suppress
from time import monotonic
from typing import Final, Self

from kvorum.cli.shared.stdio import write_error
from kvorum.golang.text import format_size

DELAY_S: Final = 0.5
"""Shorter work ends before a bar could be read."""
REDRAW_S: Final = 0.1
BAR_COLUMNS: Final = 30
_ERASE_LINE: Final = "\r\x1b[2K"


class ProgressBar:
    """A progress bar that appears after a delay, and only on a terminal."""

    def __init__(self, title: str) -> None:
        self._title = title
        self._due_s = monotonic() + DELAY_S
        is_terminal = sys.stderr is not None and sys.stderr.isatty()
        self._is_wanted = is_terminal and os.environ.get("TERM") != "dumb"
        self._is_drawn = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()

    def report(self, done_bytes: int, total_bytes: int) -> None:
        if self._is_wanted and monotonic() >= self._due_s:
            self._due_s = monotonic() + REDRAW_S
            bar = "#" * (BAR_COLUMNS * done_bytes // max(total_bytes, done_bytes, 1))
            sizes = f"{format_size(done_bytes)} of {format_size(total_bytes)}"
            self._draw(f"{self._title} [{bar:{BAR_COLUMNS}}] {sizes}")

    def clear(self) -> None:
        """Erase the bar so that a line can be printed; a later report redraws it."""
        if self._is_drawn:
            self._draw("")

    def _draw(self, line: str) -> None:
        self._is_drawn = bool(line)
        with suppress(OSError):  # the work goes on after a hangup
            # A line that wraps could not be erased.
            columns = os.get_terminal_size(sys.stderr.fileno()).columns or 80
            write_error(_ERASE_LINE + line[: columns - 1])
