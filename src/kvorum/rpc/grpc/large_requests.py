"""Large requests: transactions are parsed in steps, and others limited in their fields.

A message of 2 MB can hold a million operations, which the library takes 0.1 s to parse. A thread
would not protect the event loop: the parser keeps the GIL.
"""

from collections.abc import Iterator
from typing import Any, Final

from kvorum.errors import Code, StatusError
from kvorum.proto import strict
from kvorum.proto.rpc_pb2 import MemberAddRequest, MemberUpdateRequest, TxnRequest, WatchRequest
from kvorum.rpc.metrics.calls import Audit
from kvorum.runtime.clock import monotonic_s
from kvorum.server.scheduling.fair_semaphore import FairSemaphore
from kvorum.server.scheduling.time_budget import STEP_S, current_client, next_turn

INLINE_BYTES_MAX: Final = 256 * 1024
"""Parsing this much takes at most 15 ms."""
_ALLOCATING: Final = (WatchRequest, MemberAddRequest, MemberUpdateRequest)
"""The other requests for which the library allocates at every field: a oneof, or a list."""


def is_large_txn(kind: Any, raw: bytes) -> bool:
    return len(raw) > INLINE_BYTES_MAX and kind is TxnRequest


def parse_inline(kind: Any, raw: bytes) -> Any:
    """Parse a request that is not `is_large_txn`, as `kind.FromString` does.

    Raises:
        StatusError: that would block the event loop.
    """
    if len(raw) > INLINE_BYTES_MAX and kind in _ALLOCATING and strict.has_many_fields(raw):
        raise StatusError(Code.RESOURCE_EXHAUSTED, "grpc: received message has too many fields")
    return kind.FromString(raw)


async def parse_txn(raw: bytes, lock: FairSemaphore, audit: Audit | None = None) -> TxnRequest:
    """Parse as `TxnRequest.FromString` does, without blocking the event loop.

    Args:
        raw: the encoded request.
        lock: held after the first time slice, because a parsed request may take 100 MB.
        audit: its backlog holds parsed requests too, so it must have room first.
    """
    request = TxnRequest()
    steps = strict.merge_in_steps(request, raw)
    if (audit is not None and audit.delays(TxnRequest, raw)) or _run_slice(steps):
        async with lock.acquire(current_client.get()):
            if audit is not None:
                await audit.wait_room()
            while True:
                await next_turn()
                if not _run_slice(steps):
                    break
    return request


def _run_slice(steps: Iterator[None]) -> bool:
    """Run steps for `STEP_S`, then leave the event loop to others. Return whether any are left."""
    until_s = monotonic_s() + STEP_S
    return any(monotonic_s() > until_s for _ in steps)
