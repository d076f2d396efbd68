"""A thread that runs during a `with` block."""

import threading
from typing import Self


class Worker:
    """Runs a subclass's `_run`, which must return soon after `_stop` is set."""

    def __enter__(self) -> Self:
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop the thread and wait for it; may be called twice."""
        self._stop.set()
        self._thread.join()
