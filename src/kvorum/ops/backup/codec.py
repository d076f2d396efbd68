"""Compression and encryption of backups: zstd, then age.

Other tools read the result:

    age --decrypt --identity key.txt full.db.zst.age | zstd --decompress > full.db

Only this module knows the two packages, and imports them when they are needed.
"""

from __future__ import annotations

import io
from collections.abc import Iterable
from pathlib import Path
from typing import Any, BinaryIO, Final

from kvorum.errors import ConfigError, CorruptionError
from kvorum.ops.backup.errors import install_hint

LEVEL: Final = 3
"""zstd's own default: 300 MB/s and more on one core."""
COMPRESSED: Final = ".zst"
ENCRYPTED: Final = ".age"
PRIVATE: Final = "AGE-SECRET-KEY-"
"""What private keys begin with."""
_INSTALL: Final = install_hint("backup")


class Packer:
    """Packs for the recipients; for none, it compresses only.

    It also encrypts for a key that exists only in its memory, so that it can verify its files.

    Args:
        recipients: public keys, `age1…` or `ssh-…`.

    Raises:
        ConfigError: one is no such key, or a package is missing.
    """

    def __init__(self, recipients: Iterable[str] = ()) -> None:
        self._zstd = _zstd()
        self._recipients = [_recipient(one) for one in recipients]
        self._own_keys = [_age().x25519.Identity.generate()] if self._recipients else []
        self._recipients += [key.to_public() for key in self._own_keys]
        self.suffix = COMPRESSED + (ENCRYPTED if self._recipients else "")
        """Behind the name of what is packed."""

    def pack(self, source: BinaryIO, target: BinaryIO) -> None:
        """Pack a file. Memory does not grow with it."""
        compressor = self._zstd.ZstdCompressor(level=LEVEL, write_checksum=True)
        if not self._recipients:
            compressor.copy_stream(source, target)
            return
        with compressor.stream_reader(source, closefd=False) as compressed:
            _age().encrypt_io(compressed, target, self._recipients)

    def unpacker(self) -> Unpacker:
        """Return what unpacks the files of this packer."""
        return Unpacker(keys=self._own_keys)

    def pack_bytes(self, content: bytes) -> bytes:
        target = io.BytesIO()
        self.pack(io.BytesIO(content), target)
        return target.getvalue()


class Unpacker:
    """Undoes what a Packer did.

    Args:
        identities: files with private keys of age, or of ssh.
        keys: private keys that are in no file.

    Raises:
        ConfigError: there is no key in one, or a package is missing.
    """

    def __init__(self, identities: Iterable[Path] = (), *, keys: Iterable[Any] = ()) -> None:
        self._zstd = _zstd()
        self._identities = [*keys, *(key for path in identities for key in _identities(path))]

    def can_try(self, name: str) -> bool:
        """Whether a file is not encrypted, or there is a key to try."""
        return bool(self._identities) or not name.endswith(ENCRYPTED)

    def unpack(self, name: str, source: BinaryIO, target: BinaryIO) -> None:
        """Unpack a file; `name` is the one it was stored under.

        Raises:
            ConfigError: it is encrypted for somebody else.
            CorruptionError: it is damaged.
        """
        try:
            if not name.endswith(ENCRYPTED):
                self._zstd.ZstdDecompressor().copy_stream(source, target)
                return
            if not self._identities:
                raise ConfigError(
                    f"{name} is encrypted; name the file with the key: --age-identity"
                )
            writer = self._zstd.ZstdDecompressor().stream_writer(target, closefd=False)
            _age().decrypt_io(source, writer, self._identities)
            writer.flush()
        except self._zstd.ZstdError as error:
            raise _damaged(name, error) from None
        except Exception as error:
            # pyrage may not be installed. It tells of damage behind the head as an OSError.
            is_its_own = type(error).__name__ == "DecryptError"
            if not is_its_own and not (isinstance(error, OSError) and error.errno is None):
                raise
            if "matching keys" in str(error):
                raise ConfigError(f"{name} is encrypted for another key") from None
            raise _damaged(name, error) from None


def _damaged(name: str, error: Exception) -> CorruptionError:
    return CorruptionError(name, None, str(error), "restore from another backup or store")


def _zstd() -> Any:
    try:
        import zstandard  # noqa: PLC0415 - an extra
    except ImportError:
        raise ConfigError(f"zstandard is missing; {_INSTALL}") from None
    return zstandard


def _age() -> Any:
    try:
        import pyrage  # noqa: PLC0415 - an extra
    except ImportError:
        raise ConfigError(f"pyrage is missing; {_INSTALL}") from None
    return pyrage


def _recipient(text: str) -> Any:
    age = _age()
    if text.strip().startswith(PRIVATE):
        raise ConfigError(  # which is not repeated here
            "--age-recipient has a private key; give the public one: `age-keygen -y KEY-FILE`"
        )
    kind = age.ssh if text.startswith("ssh-") else age.x25519
    try:
        return kind.Recipient.from_str(text.strip())
    except age.RecipientError:
        raise ConfigError(
            f"{text!r} is no public key of age; `age-keygen` makes a pair and shows it: age1…"
        ) from None


def _identities(path: Path) -> list[Any]:
    age = _age()
    try:
        content = path.read_bytes()
    except OSError as error:
        raise ConfigError(f"{path}: {(error.strerror or str(error)).lower()}") from None
    try:
        if b"PRIVATE KEY" in content:
            return [age.ssh.Identity.from_buffer(content)]
        lines = content.decode(errors="replace").split()
        keys = [one for one in lines if one.startswith(PRIVATE)]
        if keys:
            return [age.x25519.Identity.from_str(one) for one in keys]
    except age.IdentityError as error:
        raise ConfigError(f"{path}: {error}") from None
    raise ConfigError(f"{path} has no private key; `age-keygen --output {path}` makes one")
