"""Request bodies: buffering, memory limits and parsing."""

from typing import Any, Final

from kvorum.errors import Code, StatusError
from kvorum.rpc.gateway import protojson
from kvorum.rpc.gateway.dialect import Dialect
from kvorum.rpc.gateway.jsonpb import JsonError, parse_first, read_message
from kvorum.rpc.http.exchange import Exchange

BODY_BYTES_PER_MESSAGE_BYTE: Final = 2
"""Base64 expands by 4/3; the rest allows for field names, and for `/` escaped by `\\`."""
HELD_BYTES_MAX: Final = 256 * 1024 * 1024
"""Limit on buffered incomplete requests, over all connections."""


class Budget:
    """The memory budget that all request bodies share.

    Args:
        body_bytes_max: limit for one request, or one message of a stream.
    """

    __slots__ = ("body_bytes_max", "held_bytes", "held_bytes_max")

    def __init__(self, body_bytes_max: int, held_bytes_max: int = HELD_BYTES_MAX) -> None:
        self.body_bytes_max = body_bytes_max
        self.held_bytes_max = held_bytes_max
        self.held_bytes = 0


class Reservation:
    """Charges one request's buffered bytes to the budget and to its connection."""

    __slots__ = ("_budget", "_exchange", "_size")

    def __init__(self, budget: Budget, exchange: Exchange) -> None:
        self._budget = budget
        self._exchange = exchange
        self._size = 0

    def set(self, size: int, *, is_backlog: bool = False) -> None:
        """Record that `size` bytes are buffered. With `is_backlog`, they may be many messages.

        Raises:
            StatusError: a per-request, per-connection or global limit is exceeded.
        """
        budget = self._budget
        budget.held_bytes += size - self._size
        self._size = size
        if size > budget.body_bytes_max and not is_backlog:
            raise body_too_large()
        if not self._exchange.hold(size) or budget.held_bytes > budget.held_bytes_max:
            raise StatusError(
                Code.RESOURCE_EXHAUSTED, "too many bytes of incomplete requests; try again"
            )

    def drop(self) -> None:
        self._budget.held_bytes -= self._size
        self._size = 0
        self._exchange.hold(0)


class Body:
    """A request body that is buffered in full."""

    __slots__ = ("_chunks", "_reservation", "_size")

    def __init__(self, budget: Budget, exchange: Exchange) -> None:
        self._reservation = Reservation(budget, exchange)
        self._chunks: list[bytes] = []
        self._size = 0

    def add(self, chunk: bytes) -> None:
        """Append a chunk.

        Raises:
            StatusError: a limit is exceeded.
        """
        if chunk:
            self._size += len(chunk)
            self._reservation.set(self._size)
            self._chunks.append(chunk)

    def take(self) -> bytes:
        """Return the whole body. It counts against the budget until `drop`."""
        body = b"".join(self._chunks)
        self._chunks.clear()
        return body

    def drop(self) -> None:
        self._chunks.clear()
        self._reservation.drop()


def body_too_large() -> StatusError:
    """Return the error for a body too large to encode a message within the size limit."""
    return StatusError(Code.RESOURCE_EXHAUSTED, "http: request body too large")


def read_body(kind: Any, text: str, dialect: Dialect) -> Any:
    """Parse the first JSON value of a body into a message, ignoring the rest.

    Raises:
        StatusError: it is not a valid message.
    """
    try:
        if dialect.reads_protojson:
            return protojson.read_message(kind, text)
        value = parse_first(text)
        return read_message(kind, value, names_before_35=dialect.old_enum_names)
    except JsonError as error:
        raise StatusError(Code.INVALID_ARGUMENT, str(error)) from None
