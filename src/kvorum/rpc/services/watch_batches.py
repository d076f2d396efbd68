"""Batches the responses of watch streams that prefer throughput to latency.

A socket write costs several times as much as encoding an event. A client that sends the metadata
`kvorum-batch: true`, such as the backup service, gets about one write per `INTERVAL_S`. Responses
wait here already encoded, so their watchers stay synced and no compaction can overtake them.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from kvorum.rpc.grpc.calls import Call

INTERVAL_S: Final = 0.1
BATCH_BYTES_MAX: Final = 64 << 10


class Batcher:
    """The open batches of one server. A response after a quiet interval is sent at once.

    A send returns False if the client's stream is full.
    """

    def __init__(self) -> None:
        self._batches: dict[Call, bytearray] = {}
        self._timer: asyncio.TimerHandle | None = None

    def sender(self, call: Call) -> Callable[[bytes], bool]:
        """Return `call.send`, or its batching equivalent if the client has asked for that."""
        if call.metadata.raw(b"kvorum-batch") == b"true":
            return partial(self._send, call)
        return call.send

    def send_parts(self, call: Call, parts: Sequence[bytes | memoryview]) -> bool:
        """Send a large response at once, after the call's batch."""
        batch = self._batches.pop(call, None)
        if batch:
            call.send(bytes(batch))
        return call.send_parts(parts)

    def flush(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        batches, self._batches = self._batches, {}
        for call, batch in batches.items():
            # A full stream gets no new batch, so that its next send reports the backpressure.
            if batch and call.send(bytes(batch)):
                self._open(call)

    def _send(self, call: Call, frame: bytes) -> bool:
        batch = self._batches.get(call)
        if batch is None:  # after a quiet interval: send this one now, and batch the next
            self._open(call)
        elif len(batch) + len(frame) <= BATCH_BYTES_MAX:
            batch += frame
            return True
        elif batch:
            call.send(bytes(batch))
            batch.clear()
        return call.send(frame)

    def _open(self, call: Call) -> None:
        self._batches[call] = bytearray()
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(INTERVAL_S, self.flush)
