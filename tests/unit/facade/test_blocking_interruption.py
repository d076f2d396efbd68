"""Ctrl-C between the steps of a blocking call."""

import asyncio
import queue
from types import SimpleNamespace

import pytest

from kvorum.facade import loop


def test_interruption_after_the_outcome_was_taken_does_not_wait_for_another(monkeypatch):
    cleanups = []

    class Inbox(queue.SimpleQueue):
        def get(self, timeout=None):
            message = super().get(timeout=60)
            if timeout == loop.CHECK_S:
                raise KeyboardInterrupt
            cleanups.append(message)

    background = loop.Loop.enter(Inbox)  # so that only the call itself waits
    monkeypatch.setattr(loop, "queue", SimpleNamespace(SimpleQueue=Inbox, Empty=queue.Empty))
    undone = []
    with pytest.raises(KeyboardInterrupt):
        loop.run(lambda: asyncio.sleep(0), lambda: undone.append(True))
    monkeypatch.undo()
    background.leave(Inbox)
    assert (cleanups, undone) == ([None], [True])
