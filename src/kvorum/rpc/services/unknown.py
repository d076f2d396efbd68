"""Errors of the Lock and Election services: the usual texts, all with code UNKNOWN.

Stock etcd runs these services on an internal client, which loses the code. Clients match on the
text.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from kvorum.errors import Code, StatusError, StoppedError, WireError


def as_unknown(error: WireError) -> WireError:
    """Convert `error` to the status that the client gets.

    A shutdown keeps its code, so that clients fail over to another member. Stock etcd closes the
    connection at that point, which has the same effect.
    """
    return error if isinstance(error, StoppedError) else StatusError(Code.UNKNOWN, error.message)


def with_unknown_code(
    method: Callable[[Any], Awaitable[bytes]],
) -> Callable[[Any, bytes], Awaitable[bytes]]:
    """Return a route's handler, which also gets the encoded request. Errors become UNKNOWN."""

    async def call(request: Any, _raw_request: bytes) -> bytes:
        try:
            return await method(request)
        except WireError as error:
            raise as_unknown(error) from None

    return call
