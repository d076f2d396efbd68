"""Large unary responses, sent part by part as the client reads.

A stream buffers at most `UNSENT_BYTES_MAX` plus one part. The remainder stays in the response,
as bytes or as row keys, and counts toward the memory budget of long reads. Progress is checked
every `POLL_INTERVAL_S`, and the stream is reset after two consecutive checks without any. Only a
response that has to keep its bytes while other reads wait for memory needs `PROGRESS_BYTES_MIN` at
each. A client that waits for the member, as for a turn of `scheduling.time_budget`, is not slow.
"""

from typing import Final

from kvorum.errors import CompactedError, CorruptionError, KvorumError
from kvorum.http2.errors import ErrorCode
from kvorum.http2.streams import Stream
from kvorum.rpc.grpc.deadlines import Deadlines
from kvorum.rpc.grpc.responses import ok_block, start_block
from kvorum.runtime.clock import monotonic_s
from kvorum.server.scheduling.long_response import LongResponse
from kvorum.server.scheduling.time_budget import call_in_turn, current_client

UNSENT_BYTES_MAX: Final = 256 * 1024
POLL_INTERVAL_S: Final = 30.0
PROGRESS_BYTES_MIN: Final = 32 * 1024 * 1024


def send_long(response: LongResponse, stream: Stream, deadlines: Deadlines) -> None:
    """Send a successful response on `stream`, from headers to trailers, and release it."""
    stream.send_headers(start_block(stream))
    stream.send(b"\0" + len(response).to_bytes(4, "big"))
    sender = _Sender(response, stream, deadlines)
    stream.receiver = sender
    stream.on_writable = sender.resume
    sender.resume()


class Progress:
    """How much of a response its client takes."""

    def __init__(self) -> None:
        self.given_bytes = 0
        """Bytes passed to the stream."""
        self._sent_bytes = 0
        """Bytes sent to the client, as of the last check."""
        self._was_silent = False

    def check(self, unsent_bytes: int, response: LongResponse) -> str | None:
        """Return why the response is to be cancelled, if so. Call it every `POLL_INTERVAL_S`."""
        sent_bytes = max(0, self.given_bytes - unsent_bytes)
        taken_bytes, self._sent_bytes = sent_bytes - self._sent_bytes, sent_bytes
        was_silent, self._was_silent = self._was_silent, taken_bytes == 0
        if was_silent and taken_bytes == 0:
            return "the client stopped reading"
        if taken_bytes < PROGRESS_BYTES_MIN and response.delays_others():
            return "the client reads slowly while other reads wait for memory"
        return None


def lost_rows_reason(error: Exception) -> str:
    """Explain an error that a response has raised for its next part."""
    if isinstance(error, CompactedError):
        return "it has delayed a compaction for too long"
    if isinstance(error, CorruptionError):
        return "the database is damaged"
    return "the database was replaced or closed"


class _Sender:
    """Sends one response, and replaces the call as the stream's receiver."""

    def __init__(self, response: LongResponse, stream: Stream, deadlines: Deadlines) -> None:
        self._response: LongResponse | None = response
        self._parts = iter(response)
        self._stream = stream
        self._deadlines = deadlines
        self._client = current_client.get()
        self._awaits_turn = False
        """The next part has to be read from the store."""
        self._progress = Progress()
        deadlines.add(self, monotonic_s() + POLL_INTERVAL_S)

    def resume(self) -> None:
        """Send further parts until the stream's buffer is full."""
        if self._awaits_turn or self._response is None:
            return
        stream = self._stream
        try:
            while stream.pending is None or stream.pending.size <= UNSENT_BYTES_MAX:
                if (part := next(self._parts, None)) is None:
                    break
                if not part:  # an empty part: the next one must first be read from the store
                    self._awaits_turn = True
                    call_in_turn(self._take_turn, self._client)
                    return
                stream.send(part)
                self._progress.given_bytes += len(part)
        except CompactedError as error:
            self._reset(ErrorCode.ENHANCE_YOUR_CALM, lost_rows_reason(error))
            return
        except (KvorumError, OSError) as error:
            # gRPC maps the code to UNAVAILABLE.
            self._reset(ErrorCode.REFUSED_STREAM, lost_rows_reason(error))
            return
        if stream.pending is not None:
            # `resume` is called as the buffer drains. Until then the response stays in the budget.
            stream.is_paused = True
            return
        self.cancelled()  # all is sent, so this only releases the response
        stream.end(ok_block(stream))

    def _take_turn(self) -> None:
        self._awaits_turn = False
        self.resume()

    def expired(self) -> None:
        """Check the client's progress. Implements `deadlines.Expiring`."""
        response, pending = self._response, self._stream.pending
        assert response is not None
        reason = self._progress.check(0 if pending is None else pending.size, response)
        awaits_member = self._awaits_turn or self._stream.connection.awaits_turn
        if reason is None or (awaits_member and self._stream.window > 0):
            self._deadlines.add(self, monotonic_s() + POLL_INTERVAL_S)
        else:
            self._reset(ErrorCode.ENHANCE_YOUR_CALM, reason)  # gRPC maps it to RESOURCE_EXHAUSTED

    def _reset(self, code: ErrorCode, reason: str) -> None:
        """Give up. A status cannot follow half a message, so only the log has the reason."""
        if self._response is not None:
            self._response.dropped(reason)
        self.cancelled()
        self._stream.reset(code)

    # See `http2.streams.Receiver`.

    def data(self, chunk: bytes, ended: bool) -> None:
        return

    def cancelled(self) -> None:
        """Stop sending and release the response."""
        response, self._response = self._response, None
        if response is not None:
            response.release()
        self._parts = iter(())
        self._stream.receiver = self._stream.on_writable = None
        self._deadlines.discard(self, None)
