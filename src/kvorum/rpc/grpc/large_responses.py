"""Answers that are too long to be handed over in one go: part by part, as the client takes them.

What a stream keeps for a client that reads slowly is bounded by `UNSENT_BYTES_MAX` and one part;
the rest stays in the answer, which counts for the budget of `ReadScheduler`. So a client may
not keep it for ever. It loses an answer of which it takes nothing for two looks, `LOOK_S` apart,
and while others wait for the memory also one of which it takes less than `PACE_BYTES` between two.
"""

from __future__ import annotations

from typing import Final

from kvorum.clock import monotonic_s
from kvorum.rpc.grpc.deadlines import Deadlines
from kvorum.rpc.grpc.responses import ok_block, start_block
from kvorum.rpc.http2.errors import ErrorCode
from kvorum.rpc.http2.streams import Stream
from kvorum.server.interfaces.read_scheduler import LongResponse

UNSENT_BYTES_MAX: Final = 1024 * 1024
LOOK_S: Final = 30.0
PACE_BYTES: Final = 32 * 1024 * 1024


def send_long(answer: LongResponse, stream: Stream, deadlines: Deadlines) -> None:
    """Send a good response on `stream`, headers to trailers."""
    stream.send_headers(start_block(stream))
    stream.send(b"\0" + len(answer).to_bytes(4, "big"))
    sender = _Sender(answer, stream, deadlines)
    stream.receiver = sender
    stream.on_writable = sender.go_on
    sender.go_on()


class _Sender:
    """Sends one answer. It takes the call's place as the receiver of the stream."""

    def __init__(self, answer: LongResponse, stream: Stream, deadlines: Deadlines) -> None:
        self._answer: LongResponse | None = answer
        self._parts = iter(answer.parts)
        self._stream = stream
        self._deadlines = deadlines
        self._given_bytes = 0
        """To the stream."""
        self._sent_bytes = 0
        """To the client, at the last look."""
        self._was_silent = False
        deadlines.add(self, monotonic_s() + LOOK_S)

    def go_on(self) -> None:
        """The client has taken some of what was sent."""
        stream = self._stream
        for part in self._parts:
            stream.send(part)
            self._given_bytes += len(part)
            if stream.pending is not None and stream.pending.size > UNSENT_BYTES_MAX:
                stream.refused = True  # `go_on` is called when there is room
                return
        if stream.pending is not None:
            stream.refused = True  # the answer counts for the budget until all of it has gone
            return
        self.cancelled()
        stream.end(ok_block(stream))

    def expired(self) -> None:
        """See `deadlines.Expiring`: it is time to look how much the client has taken."""
        answer, pending = self._answer, self._stream.pending
        assert answer is not None
        sent_bytes = max(0, self._given_bytes - (0 if pending is None else pending.size))
        taken_bytes, self._sent_bytes = sent_bytes - self._sent_bytes, sent_bytes
        is_silent, self._was_silent = self._was_silent, taken_bytes == 0
        if (is_silent and taken_bytes == 0) or (taken_bytes < PACE_BYTES and answer.is_short()):
            self.cancelled()
            self._stream.reset(ErrorCode.ENHANCE_YOUR_CALM)  # in gRPC's words: resource exhausted
        else:
            self._deadlines.add(self, monotonic_s() + LOOK_S)

    # See `http2.streams.Receiver`.

    def data(self, chunk: bytes, ended: bool) -> None:
        return

    def cancelled(self) -> None:
        """Nothing more is to be sent: let the answer go."""
        self._answer = None
        self._parts = iter(())
        self._stream.on_writable = None
        self._deadlines.discard(self, None)
