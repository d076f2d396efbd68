"""The thread that commits batches."""

import threading
import time

from kvorum.storage.batch import Batch
from kvorum.storage.committer import Committer
from tests.support.waiting import TIMEOUT_S, wait_until


class LateEvent(threading.Event):
    """Is set a while after that was asked for: the thread was held up just then."""

    def set(self) -> None:
        time.sleep(0.05)
        super().set()


def test_wait_finished_ignores_signal_of_previous_batch() -> None:
    gate = threading.Event()
    written: list[Batch] = []

    def write(batch: Batch) -> None:
        if written:
            assert gate.wait(TIMEOUT_S)
        written.append(batch)

    committer = Committer(write, name="test")
    committer._idle = LateEvent()
    committer._idle.set()
    try:
        committer.submit(Batch())
        wait_until(lambda: committer.finished)
        committer.submit(Batch())
        threading.Timer(0.2, gate.set).start()
        committer.wait_finished()
        assert len(written) == 2
    finally:
        gate.set()
        committer.stop()
