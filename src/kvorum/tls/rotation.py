"""A CA is replaced by a new one, and nobody is locked out meanwhile.

trust     `ca.crt` gets the new CA beside the old one. Everybody must have it before anything is
          signed by the new one.
renew     The new CA signs all certificates anew. Everybody must use them before the old CA goes.
finish    `ca.crt` loses the old CA.

How far it is stands in the names of the keys, so that each step can be repeated after it was broken
off, and none can be left out:

    ca.key                  no CA is being replaced
    ca.key, ca-next.key     `trust` was begun
    ca.key, ca-old.key      `renew` is done
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from pathlib import Path

from kvorum.durable import fsync_directory, replace_file
from kvorum.errors import ConfigError
from kvorum.tls.authority import Authority
from kvorum.tls.issuer import is_signed_by, new_key, sign_ca
from kvorum.tls.pem import KEY_MODE, read_certs, read_key, write_certs, write_key


class Rotation:
    """The CA in `folder` and the one that takes its place."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._next, self._old = folder / "ca-next.key", folder / "ca-old.key"

    def trust(self, *, days: int) -> None:
        """Make a new CA that is valid for `days`, and have `ca.crt` trust both.

        Raises:
            ConfigError, OSError
        """
        if self._old.exists() and not self._next.exists():
            raise ConfigError("the certificates are renewed already; next is the step `finish`")
        authority = Authority.open(self._folder)
        if not self._next.exists():
            write_key(self._next, new_key())
        key = read_key(self._next)
        if all(cert.public_key() != key.public_key() for cert in authority.trusted):
            new = sign_ca(authority.cert.subject, key, timedelta(days=days))
            write_certs(authority.cert_path, [*authority.trusted, new])

    def renew(self, more: Iterable[Path]) -> list[Path]:
        """Have the new CA sign all certificates of the folder, and those in the files `more`.

        Returns:
            What was signed now; a repeated step leaves out what was signed before.

        Raises:
            ConfigError, OSError
        """
        if not self._next.exists():
            if self._old.exists():
                return []
            raise ConfigError("there is no new CA yet; first is the step `trust`")
        authority = Authority.open(self._folder, key_name=self._next.name)
        renewed = [
            path
            for path in dict.fromkeys([*authority.issued(), *more])
            if not is_signed_by(authority.renewable(path), authority.cert)
        ]
        for path in renewed:
            authority.renew(path)
        authority.revoke([])  # the list of revoked certificates is signed by the new CA too
        key = self._folder / "ca.key"
        replace_file(self._old, key.read_bytes(), mode=KEY_MODE)
        self._next.replace(key)
        fsync_directory(self._folder)
        return renewed

    def finish(self) -> None:
        """Have `ca.crt` trust the new CA alone.

        Raises:
            ConfigError, OSError
        """
        if self._next.exists():
            raise ConfigError("the old CA is in use still; first is the step `renew`")
        if not self._old.exists():
            raise ConfigError("no CA is being replaced; the first step is `trust`")
        authority = Authority.open(self._folder)
        for path in authority.issued():
            if not is_signed_by(read_certs(path)[0], authority.cert):
                raise ConfigError(f"{path} was signed by the old CA; renew it first")
        public = read_key(self._old).public_key()
        kept = [cert for cert in authority.trusted if cert.public_key() != public]
        write_certs(authority.cert_path, kept)
        self._old.unlink()
