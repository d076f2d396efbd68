"""The response of a long read, converted to JSON as the client takes it.

The rest stays in the response, under the limits of `rpc.grpc.large_responses`. Each step of the
conversion waits for a turn of `server.scheduling.time_budget`.
"""

import asyncio
from collections.abc import Iterator
from typing import Any

from kvorum.errors import KvorumError
from kvorum.rpc.gateway.encode import json_of_parts
from kvorum.rpc.grpc import large_responses
from kvorum.rpc.http.exchange import Exchange
from kvorum.runtime.clock import monotonic_s
from kvorum.server.scheduling.long_response import LongResponse
from kvorum.server.scheduling.time_budget import STEP_S, call_in_turn, current_client


class JsonSender:
    """Sends the body of a started exchange, ends that, and releases the response."""

    def __init__(self, kind: Any, response: LongResponse, exchange: Exchange) -> None:
        self._response = response
        self._exchange = exchange
        self._chunks: Iterator[bytes] | None = json_of_parts(kind, response, len(response))
        """None once it has ended."""
        self._progress = large_responses.Progress()
        self._client = current_client.get()
        self._awaits_turn = False
        self._timer = self._check_later()
        exchange.on_writable = self._schedule
        self._schedule()

    def close(self) -> None:
        """Stop sending. Idempotent."""
        self._chunks = self._exchange.on_writable = None
        self._timer.cancel()
        self._response.release()

    def _schedule(self) -> None:
        if not self._awaits_turn and self._exchange.has_room(large_responses.UNSENT_BYTES_MAX):
            self._awaits_turn = True
            call_in_turn(self._step, self._client)

    def _step(self) -> None:
        self._awaits_turn = False
        if self._chunks is None:
            return
        try:
            data = _next_data(self._chunks)
        except (KvorumError, OSError) as error:
            self._abort(large_responses.lost_rows_reason(error))
            return
        if data is not None:
            self._progress.given_bytes += len(data)
            if data:
                self._exchange.send(data)
            self._schedule()
        elif self._exchange.has_room(0):  # until all is sent, it counts in the memory budget
            self.close()
            self._exchange.finish()

    def _check_later(self) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(large_responses.POLL_INTERVAL_S, self._check)

    def _check(self) -> None:
        reason = self._progress.check(self._exchange.unsent_bytes, self._response)
        if reason is None or self._awaits_turn:  # a client that waits for us is not slow
            self._timer = self._check_later()
        else:
            self._abort(reason)

    def _abort(self, reason: str) -> None:
        self._response.dropped(reason)
        self.close()
        self._exchange.abort()


def _next_data(chunks: Iterator[bytes]) -> bytes | None:
    """Return one step's worth of chunks, or None after the last."""
    taken, until_s = [], monotonic_s() + STEP_S
    for chunk in chunks:
        taken.append(chunk)
        if monotonic_s() > until_s:
            break
    return b"".join(taken) if taken else None
