"""Verifies a snapshot's trailing SHA-256 concurrently with other work on the file."""

from hashlib import sha256
from pathlib import Path
from threading import Event, Thread
from typing import Final, Self

from kvorum.errors import ConfigError

_CHUNK_BYTES: Final = 1 << 20


class ChecksumVerifier:
    """A context manager that hashes a file in a thread (reading and hashing release the GIL).

    Args:
        path: The file.
        skip_last: The length of the expected digest at the end of the file, or None to do nothing.
    """

    def __init__(self, path: Path, *, skip_last: int | None) -> None:
        self._path = path
        self._skip_last = skip_last
        self._expected = self._found = b""
        self._failure: OSError | None = None
        self._stopped = Event()
        self._thread = Thread(target=self._run, name="sha256", daemon=True)

    def check(self) -> None:
        """Wait for the digest and compare it with the trailer.

        Raises:
            ConfigError: They differ. The text is stock's.
            OSError: The file cannot be read.
        """
        if self._skip_last is None:
            return
        self._thread.join()
        if self._failure is not None:
            raise self._failure
        if self._found != self._expected:
            raise ConfigError(
                f"expected sha256 {_numbers(self._expected)}, got {_numbers(self._found)}: "
                f"{self._path} was modified or corrupted after it was saved; copy the file again "
                "or use another backup"
            )

    def __enter__(self) -> Self:
        if self._skip_last is not None:
            self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        if self._thread.ident is not None:
            self._thread.join()

    def _run(self) -> None:
        try:
            self._sum()
        except OSError as error:
            self._failure = error

    def _sum(self) -> None:
        assert self._skip_last is not None
        digest = sha256()
        buffer = memoryview(bytearray(_CHUNK_BYTES))
        with self._path.open("rb", buffering=0) as file:
            left = self._path.stat().st_size - self._skip_last
            while left > 0 and not self._stopped.is_set():
                count = file.readinto(buffer[: min(left, _CHUNK_BYTES)])
                if not count:
                    break
                digest.update(buffer[:count])
                left -= count
            self._expected = file.read(self._skip_last)
        self._found = digest.digest()


def _numbers(digest: bytes) -> str:
    """Format a digest as Go prints a byte slice."""
    return "[" + " ".join(map(str, digest)) + "]"
