"""The standard input of `put` and `txn`, with a limit so that an endless one ends in an error."""

from collections.abc import Callable

from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.stdio import stdin

MAX_INPUT_BYTES = 64 * 1024 * 1024
"""Far above the default limit of a request, so that a merely large one gets stock's error."""
_CHUNK_BYTES = 1024 * 1024


class RequestInput:
    """Reads up to `MAX_INPUT_BYTES`, or `max_request_bytes()` if that is more."""

    def __init__(self, max_request_bytes: Callable[[], int]) -> None:
        self._max_request_bytes = max_request_bytes
        self._read_bytes = 0

    def read(self) -> bytes:
        """Return the rest of the input. Raises CommandError beyond the limit."""
        chunks = [self._count(stdin().read(_CHUNK_BYTES))]
        while len(chunks[-1]) == _CHUNK_BYTES:
            chunks.append(self._count(stdin().read(_CHUNK_BYTES)))
        return b"".join(chunks)

    def readline(self) -> bytes:
        """Return the next line. Raises CommandError beyond the limit."""
        chunks = [self._count(stdin().readline(_CHUNK_BYTES))]
        while len(chunks[-1]) == _CHUNK_BYTES and not chunks[-1].endswith(b"\n"):
            chunks.append(self._count(stdin().readline(_CHUNK_BYTES)))
        return b"".join(chunks)

    def _count(self, chunk: bytes) -> bytes:
        self._read_bytes += len(chunk)
        if self._read_bytes > MAX_INPUT_BYTES and self._read_bytes > self._max_request_bytes():
            limit_bytes = max(MAX_INPUT_BYTES, self._max_request_bytes())
            raise CommandError(
                Exit.ERROR,
                f"standard input has more than {limit_bytes} bytes, so nothing was sent;"
                " a larger request needs a larger --max-request-bytes",
            )
        return chunk
