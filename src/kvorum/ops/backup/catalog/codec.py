"""Compression and encryption of backups: zstd, then age.

Standard tools can read the result:

    age --decrypt --identity key.txt full.db.zst.age | zstd --decompress > full.db

Only this module imports `pyrage`, an extra, and `compression.zstd`, which some Pythons lack.
"""

import io
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any, BinaryIO, Final
lazy from compression import zstd

lazy import pyrage

from kvorum.errors import ConfigError, CorruptionError
from kvorum.ops.backup.stores.errors import install_hint

LEVEL: Final = 3
"""zstd's default: 300 MB/s or more on one core."""
BLOCK_BYTES: Final = 4 << 20
"""Large, because beside a busy thread each block waits 5 ms for the GIL."""
COMPRESSED: Final = ".zst"
ENCRYPTED: Final = ".age"
PRIVATE: Final = "AGE-SECRET-KEY-"
"""The prefix of age private keys."""


class Packer:
    """Compresses files, and encrypts them to `recipients` (public keys, `age1…` or `ssh-…`) if any.

    It also encrypts to an ephemeral in-memory key, so that it can verify its own files.

    Raises:
        ConfigError: a key is invalid, or a package is missing.
    """

    def __init__(self, recipients: Iterable[str] = ()) -> None:
        _require_zstd()
        self._recipients = [_recipient(recipient) for recipient in recipients]
        self._own_keys = [_pyrage().x25519.Identity.generate()] if self._recipients else []
        self._recipients += [key.to_public() for key in self._own_keys]
        self.encrypts = bool(self._recipients)
        self.suffix = COMPRESSED + (ENCRYPTED if self.encrypts else "")
        """The file name suffix of its output."""

    def pack(self, source: BinaryIO, target: BinaryIO) -> None:
        """Compress and encrypt a stream, in constant memory."""
        if self._recipients:
            _pyrage().encrypt_io(_Compressing(source), target, self._recipients)
        else:
            shutil.copyfileobj(_Compressing(source), target, BLOCK_BYTES)

    def unpacker(self) -> Unpacker:
        return Unpacker(keys=self._own_keys)

    def pack_bytes(self, content: bytes) -> bytes:
        target = io.BytesIO()
        self.pack(io.BytesIO(content), target)
        return target.getvalue()


class Unpacker:
    """Decrypts and decompresses the output of a `Packer`.

    `identities` are files with age or SSH private keys, and `keys` are private keys in memory.

    Raises:
        ConfigError: a file has no key, or a package is missing.
    """

    def __init__(self, identities: Iterable[Path] = (), *, keys: Iterable[Any] = ()) -> None:
        _require_zstd()
        self._identities = [*keys, *(key for path in identities for key in _identities(path))]

    def can_try(self, name: str) -> bool:
        """Return whether a file is unencrypted, or there is a key to try."""
        return bool(self._identities) or not name.endswith(ENCRYPTED)

    def unpack(self, name: str, source: BinaryIO, target: BinaryIO) -> None:
        """Decrypt and decompress a stream; `name` is its name in the store.

        Raises:
            ConfigError: it is encrypted to another key.
            CorruptionError: it is corrupt.
        """
        if not self.can_try(name):
            raise ConfigError(f"{name} is encrypted; pass the private key file with --age-identity")
        writer = _Decompressing(target)
        try:
            if name.endswith(ENCRYPTED):
                _pyrage().decrypt_io(source, writer, self._identities)
            else:
                shutil.copyfileobj(source, writer, BLOCK_BYTES)
            writer.finish()
        except zstd.ZstdError as error:
            raise _damaged(name, error) from None
        except Exception as error:
            # pyrage may not be installed. It reports corruption after the header as an OSError.
            is_its_own = type(error).__name__ == "DecryptError"
            if not is_its_own and not (isinstance(error, OSError) and error.errno is None):
                raise
            if "matching keys" in str(error):
                raise ConfigError(
                    f"{name} is encrypted for another key; pass the matching private key file with"
                    " --age-identity"
                ) from None
            raise _damaged(name, error) from None


class _Compressing:
    """Reads a stream as one zstd frame. `ZstdFile` compresses only writes, and age must read."""

    def __init__(self, source: BinaryIO) -> None:
        option = zstd.CompressionParameter
        options: dict[int, int] = {option.compression_level: LEVEL, option.checksum_flag: True}
        self._compressor = zstd.ZstdCompressor(options=options)
        self._source, self._ready, self._has_ended = source, io.BytesIO(), False

    def read(self, size: int = -1, /) -> bytes:
        while not (data := self._ready.read(size)) and not self._has_ended:
            block, compressor = self._source.read(BLOCK_BYTES), self._compressor
            self._ready = io.BytesIO(compressor.compress(block) if block else compressor.flush())
            self._has_ended = not block
        return data


class _Decompressing:
    """Writes the content of zstd frames. `ZstdFile` decompresses only reads, and age must write."""

    def __init__(self, target: BinaryIO) -> None:
        self._target, self._frame = target, zstd.ZstdDecompressor()

    def write(self, data: bytes, /) -> int:
        rest = data
        while rest or not (self._frame.eof or self._frame.needs_input):
            if self._frame.eof:
                self._frame = zstd.ZstdDecompressor()
            self._target.write(self._frame.decompress(rest, BLOCK_BYTES))
            rest = self._frame.unused_data
        return len(data)

    def flush(self) -> None:
        self._target.flush()

    def finish(self) -> None:
        if not self._frame.eof:
            raise zstd.ZstdError("the file ends inside a zstd frame")


def _damaged(name: str, error: Exception) -> CorruptionError:
    return CorruptionError(name, None, str(error), "restore from another backup or store")


def _require_zstd() -> None:
    try:
        _ = zstd.ZstdError  # loads it
    except ImportError:
        raise ConfigError(
            "backups need compression.zstd, which this Python was built without; use Kvorum's"
            " archive, or a Python that was built with libzstd"
        ) from None


def _pyrage() -> Any:
    try:
        return pyrage  # a lazy import, which this first use loads
    except ImportError:
        raise ConfigError(f"encrypted backups: {install_hint('backup')}") from None


def _recipient(text: str) -> Any:
    age = _pyrage()
    if PRIVATE in text or "PRIVATE KEY" in text:  # also a whole key file
        raise ConfigError(  # never echo the private key
            "--age-recipient has a private key; pass the public one: `age-keygen -y KEY-FILE`"
        )
    kind = age.ssh if text.startswith("ssh-") else age.x25519
    try:
        return kind.Recipient.from_str(text.strip())
    except age.RecipientError:
        raise ConfigError(
            f"{text!r} is not an age public key of a supported type: X25519 (age1…), ssh-ed25519 "
            "or ssh-rsa; `age-keygen` generates a key pair"
        ) from None


def _identities(path: Path) -> list[Any]:
    age = _pyrage()
    not_utf8 = f"--age-identity {path} is not UTF-8; save it as UTF-8"
    try:
        text = path.read_text("utf-8-sig")
    except UnicodeDecodeError:
        raise ConfigError(not_utf8) from None
    except OSError as error:
        raise ConfigError(
            f"--age-identity {path}: {(error.strerror or str(error)).lower()}"
        ) from None
    if "\0" in text:  # UTF-16 without a byte order mark
        raise ConfigError(not_utf8)
    try:
        if "PRIVATE KEY" in text:
            return [age.ssh.Identity.from_buffer(text.encode())]
        keys = [word for word in text.split() if word.startswith(PRIVATE)]
        if keys:
            return [age.x25519.Identity.from_str(key) for key in keys]
    except age.IdentityError as error:
        raise ConfigError(f"--age-identity {path}: {error}") from None
    raise ConfigError(
        f"--age-identity {path} has no private key; pass the file with the private key that matches"
        " the --age-recipient of the backups"
    )
