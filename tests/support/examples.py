"""An example program that runs beside a test."""

import contextlib
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from queue import Empty, Queue

from tests.support.servers import server_environment

EXAMPLES = Path(__file__).parents[2] / "examples"
DEADLINE_S = 60.0


class Program:
    """A running example, and the lines that it prints."""

    def __init__(self, name: str, *arguments: str) -> None:
        self.process = subprocess.Popen(
            [sys.executable, str(EXAMPLES / name), *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=server_environment(),
        )
        self._lines: Queue[str] = Queue()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        with self.process.stdout as lines:
            for line in lines:
                if not line.startswith('{"level":'):  # a member's log: the machine may be slow
                    self._lines.put(line.rstrip("\n"))

    def line(self) -> str:
        """The next line that it prints."""
        try:
            return self._lines.get(timeout=DEADLINE_S)
        except Empty:
            raise AssertionError(f"{self.process.args} printed no further line") from None

    def lines_until(self, last: str) -> list[str]:
        """The next lines, up to `last`."""
        found = [self.line()]
        while found[-1] != last:
            found.append(self.line())
        return found

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self._reader.join()


@contextlib.contextmanager
def started(name: str, *arguments: str) -> Iterator[Program]:
    program = Program(name, *arguments)
    try:
        yield program
    finally:
        program.close()
