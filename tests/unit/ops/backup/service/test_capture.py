"""When the capture gives up on a member that has revisions which have not arrived."""

import asyncio
from types import SimpleNamespace

import pytest

from kvorum.ops.backup.service.capture import SILENCE_S_MAX, Capture
from kvorum.ops.operation.errors import OperationError


async def test_response_that_is_still_arriving_is_no_silence(monkeypatch):
    """Stock sends up to 1,000 revisions as one response, which takes long over a slow link."""
    capture = Capture(None, None, None, 0, None)
    capture.position = SimpleNamespace(revision=1000)
    capture._last_response_s = -float("inf")
    stream, silences_s = SimpleNamespace(silent_s=0), [1, SILENCE_S_MAX - 1, SILENCE_S_MAX + 1]

    async def poll(_):
        stream.silent_s = silences_s.pop(0)
        await asyncio.sleep(0)

    monkeypatch.setattr(capture, "_poll", poll)
    with pytest.raises(OperationError, match="sends no events"):
        await capture._keep_polling(None, stream)
    assert not silences_s
