"""The `--audit-log` file, written by a thread so that requests never wait for the disk.

If the disk is too slow or fails, lines are dropped. The count is written to the file as soon as
possible (`{"ts":"…","dropped":1234}`) and to the server log.
"""

from __future__ import annotations

import json
import os
import threading
from collections import deque
from datetime import UTC, datetime
from typing import Final

from kvorum.errors import ConfigError
from kvorum.logs.logger import Logger
from kvorum.logs.rotation import RotatedFile, Rotation

WAITING_CHARS_MAX: Final = 8 * 1024 * 1024
"""The limit on buffered lines."""
GATHER_S: Final = 0.05
"""The batching interval. A killed member loses the lines of the last interval."""
CLOSE_S_MAX: Final = 3.0
"""How long shutdown waits for the final write."""


class AuditFile:
    """The audit log file and its writer thread.

    `write` must be called from a single thread.

    Raises:
        ConfigError: The file cannot be opened.
    """

    def __init__(self, path: str, rotation: Rotation, log: Logger) -> None:
        try:
            # Mode 0600: the file contains key names and user names.
            os.close(os.open(path, os.O_CREAT | os.O_WRONLY | os.O_CLOEXEC, 0o600))
            self._file = RotatedFile(path, rotation)
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise ConfigError(f"--audit-log: open {path}: {reason}") from None
        self._log = log
        self._lines: deque[str] = deque()
        self._queued_chars = self._taken_chars = 0
        """Each counter is written by only one thread (producer, writer), so no lock is needed."""
        self._overflowed = self._lost = 0
        """Lines dropped for a full buffer and for write errors. Also one thread each."""
        self._reported = 0
        self._wake = threading.Event()
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="kvorum-audit", daemon=True)
        self._thread.start()

    def write(self, line: str) -> None:
        """Queue a line, which must end with a newline."""
        if self._queued_chars - self._taken_chars > WAITING_CHARS_MAX:
            self._overflowed += 1
            return
        self._queued_chars += len(line)
        self._lines.append(line)
        if not self._wake.is_set():
            self._wake.set()

    def close(self) -> None:
        """Flush the remaining lines, waiting at most `CLOSE_S_MAX`."""
        self._closing.set()
        self._wake.set()
        self._thread.join(CLOSE_S_MAX)

    def _run(self) -> None:
        while True:
            self._wake.wait()
            self._closing.wait(GATHER_S)
            ends = self._closing.is_set()
            self._wake.clear()
            taken = [self._lines.popleft() for _ in range(len(self._lines))]
            self._write(taken)
            self._taken_chars += sum(map(len, taken))
            if ends:
                self._file.close()
                return

    def _write(self, lines: list[str]) -> None:
        dropped = self._overflowed + self._lost - self._reported
        text = "".join(lines)
        if dropped:
            time = datetime.now(UTC).isoformat(timespec="microseconds")
            text += json.dumps({"ts": time, "dropped": dropped}) + "\n"
        try:
            self._file.write(text)
        except OSError as error:
            self._lost += len(lines)
            self._log.warn("failed to write the audit log; its lines are dropped", error=error)
        else:
            self._reported += dropped
            if dropped:
                self._log.warn("lines of the audit log were dropped", count=dropped)
