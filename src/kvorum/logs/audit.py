"""The `--audit-log` file, written by a thread so that requests never wait for the disk.

If the disk is too slow or fails, lines are dropped. The count is written to the file as soon as
possible (`{"ts":"…","dropped":1234}`) and to the server log.
"""

import json
import os
from datetime import UTC, datetime
from typing import Final

from kvorum.errors import ConfigError
from kvorum.logs.line_queue import LineQueue
from kvorum.logs.logger import Logger
from kvorum.logs.rotation import MIB, RotatedFile, Rotation
from kvorum.logs.streams import encode_line

GATHER_S: Final = 0.05
"""The batching interval. A killed member loses the lines of the last interval."""
CLOSE_WAIT_S: Final = 1.0
"""How long a stopping member waits for the final write. The process's exit waits once more."""


class AuditFile:
    """The audit log file and its queue.

    Raises:
        ConfigError: The file cannot be opened.
    """

    def __init__(self, path: str, rotation: Rotation, log: Logger) -> None:
        try:
            # Mode 0600: the file contains key names and user names. A FIFO must not block the open.
            os.close(os.open(path, os.O_CREAT | os.O_WRONLY | os.O_NONBLOCK, 0o600))
            file = _ReportingFile(path, rotation, log)
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise ConfigError(f"--audit-log: open {path}: {reason}") from None
        self._queue = LineQueue("audit", file, batch_bytes=MIB, gather_s=GATHER_S)
        self._queue.describe_drops = file.report_drops

    def write(self, line: str) -> None:
        """Queue a line, which must end with a newline."""
        self._queue.put(encode_line(line))

    def close(self) -> None:
        """Flush the remaining lines, waiting at most `CLOSE_WAIT_S`."""
        self._queue.close()
        self._queue.flush(CLOSE_WAIT_S)


class _ReportingFile(RotatedFile):
    def __init__(self, path: str, rotation: Rotation, log: Logger) -> None:
        super().__init__(path, rotation)
        self._log = log

    def write(self, data: bytes) -> None:
        try:
            super().write(data)
        except OSError as error:
            self._log.warn("failed to write the audit log; its lines are dropped", error=error)
            raise

    def report_drops(self, count: int) -> bytes:
        """Log the count, and return its record for the file."""
        self._log.warn("lines of the audit log were dropped", count=count)
        time = datetime.now(UTC).isoformat(timespec="microseconds")
        return encode_line(json.dumps({"ts": time, "dropped": count}) + "\n")
