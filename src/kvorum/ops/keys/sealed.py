"""Temporary storage for decrypted data, which leaves nothing readable on the disk.

The file has no name, and is encrypted with a key that exists only in this process. AES-CTR allows
reads at any offset. The file is only appended to, so no part of the key stream is used twice.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from tempfile import SpooledTemporaryFile, gettempdir
from typing import Final, Self

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from kvorum.proto.kv_pb2 import KeyValue

MEMORY_BYTES_MAX: Final = 8 << 20
"""Up to this size, no file is created."""
_BLOCK_BYTES: Final = 16
_BUFFER_BYTES: Final = 4096
"""A larger buffer would be filled anew for each page that is read out of order."""

Place = tuple[int, int]
"""An offset and a size."""


class SealedFile:
    """An encrypted temporary file. `read` and `write` make it a stream for other libraries."""

    def __init__(self) -> None:
        cipher = Cipher(algorithms.AES(os.urandom(32)), modes.CTR(bytes(_BLOCK_BYTES)))
        self._encryptor, self._decryptor = cipher.encryptor(), cipher.decryptor()
        self._file = SpooledTemporaryFile(MEMORY_BYTES_MAX, buffering=_BUFFER_BYTES)  # noqa: SIM115
        self.size_bytes = self._position = 0
        self._was_read = False

    def append(self, data: bytes | bytearray) -> Place:
        try:
            if self._was_read:  # a seek flushes, which would cost a system call for each key
                self._file.seek(self.size_bytes)
                self._was_read = False
            self._file.write(self._encryptor.update(data))
        except OSError as error:
            raise OSError(error.errno, error.strerror, f"{gettempdir()} (see TMPDIR)") from None
        self.size_bytes += len(data)
        return self.size_bytes - len(data), len(data)

    def read_at(self, offset: int, size: int) -> bytes:
        block, skipped = divmod(offset, _BLOCK_BYTES)
        self._was_read = True
        self._file.seek(offset - skipped)
        self._decryptor.reset_nonce(block.to_bytes(_BLOCK_BYTES))
        return self._decryptor.update(self._file.read(skipped + size))[skipped:]

    def write(self, data: bytes) -> int:
        return self.append(data)[1]

    def read(self, size: int) -> bytes:
        data = self.read_at(self._position, size)
        self._position += len(data)
        return data

    def close(self) -> None:
        with suppress(OSError):  # nobody needs what a full disk has left in the buffer
            self._file.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class SealedKeys:
    """A set of versions whose values are in a `SealedFile`. It iterates in key order."""

    def __init__(self, file: SealedFile) -> None:
        self._file = file
        self._places: dict[tuple[bytes, int], Place] = {}

    def add(self, kv: KeyValue) -> None:
        self._places[kv.key, kv.mod_revision] = self._file.append(kv.SerializeToString())

    def __len__(self) -> int:
        return len(self._places)

    def __iter__(self) -> Iterator[KeyValue]:
        for key in sorted(self._places):
            yield KeyValue.FromString(self._file.read_at(*self._places[key]))
