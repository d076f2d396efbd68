"""Ctrl-C between the steps of a blocking call."""

import asyncio
import queue
from types import SimpleNamespace

import pytest

from kvorum.facade import blocking


def test_interruption_after_the_outcome_was_taken_does_not_wait_for_another(monkeypatch):
    cleanups = []

    class Inbox(queue.SimpleQueue):
        def get(self, timeout=None):
            message = super().get(timeout=timeout and 60)
            if timeout is None:
                raise KeyboardInterrupt
            cleanups.append(message)

    monkeypatch.setattr(blocking, "queue", SimpleNamespace(SimpleQueue=Inbox, Empty=queue.Empty))
    undone = []
    with pytest.raises(KeyboardInterrupt):
        blocking.run(lambda: asyncio.sleep(0), lambda: undone.append(True))
    assert (cleanups, undone) == ([None], [True])
