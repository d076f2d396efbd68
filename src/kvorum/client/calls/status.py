"""Translation of gRPC failures to Kvorum's errors.

A status from the server is looked up in `kvorum.errors`. For a status that gRPC core generated
locally, retry safety depends on whether the request was sent. Only the texts listed here prove that
it was not.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kvorum.client.errors import (
    ClientClosedError,
    ConnectionFailedError,
    ConnectionLostError,
    DeadlineExceededError,
)
from kvorum.errors import Code, StatusError, WireError, from_wire

if TYPE_CHECKING:
    import grpc.aio

# Source: grpc core 1.66 to 1.85. The first means that no connection attempt has succeeded; the
# others come from name resolution.
NOT_SENT_TEXTS = (
    "failed to connect to all addresses",
    "errors resolving ",
    "DNS resolution failed",
    "empty address list",
)

# gRPC reports a torn-down stream with the code UNKNOWN.
LOST_TEXTS = ("Stream removed",)


# The wording of Go's client. Some gRPC versions wrap it in another message.
_TOO_LARGE = re.compile(r"received message larger than max \(\d+ vs\. \d+\)", re.IGNORECASE)


def wire_error(failure: grpc.aio.AioRpcError, endpoint: str) -> WireError:
    """Convert a failed call on `endpoint` to a `WireError`."""
    code, text = Code(failure.code().value[0]), failure.details() or ""
    if code is Code.DEADLINE_EXCEEDED:
        return DeadlineExceededError(endpoint)  # whichever side noticed first
    if code is Code.RESOURCE_EXHAUSTED and (found := _TOO_LARGE.search(text)):
        text = f"grpc: {found[0].lower()}"
    error = from_wire(code, text)
    if not isinstance(error, StatusError):
        return error
    if code is Code.UNAVAILABLE:
        if text.startswith(NOT_SENT_TEXTS):
            return ConnectionFailedError(text, endpoint)
        return ConnectionLostError(text, endpoint)
    if code is Code.UNKNOWN and text.startswith(LOST_TEXTS):
        return ConnectionLostError(text, endpoint)
    if code is Code.CANCELLED and "Channel closed" in text:
        return ClientClosedError()
    return error
