"""CA rotation without downtime, in three steps.

    trust     Add the new CA to `ca.crt`. Distribute that before the new CA signs anything.
    renew     Reissue all certificates with the new CA. Deploy them before the next step.
    finish    Remove the old CA from `ca.crt`.

The key files record the progress, so an interrupted step can be repeated and none can be skipped:

    ca.key                  no rotation in progress
    ca.key, ca-next.key     `trust` has started
    ca.key, ca-old.key      `renew` is complete
"""

from collections.abc import Iterable
from datetime import timedelta
from pathlib import Path

from kvorum.errors import ConfigError
from kvorum.files.durable import fsync_directory, replace_file
from kvorum.files.presence import path_exists
from kvorum.tls.authority import Authority
from kvorum.tls.issuer import is_signed_by, new_key, sign_ca
from kvorum.tls.pem import KEY_MODE, read_certs, read_key, write_certs, write_key


class Rotation:
    """The rotation of the CA in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._next, self._old = directory / "ca-next.key", directory / "ca-old.key"

    def trust(self, *, days: int) -> None:
        """Create a new CA that is valid for `days`, and add it to `ca.crt`.

        Raises:
            ConfigError, OSError
        """
        if path_exists(self._old) and not path_exists(self._next):
            raise ConfigError("the certificates are already renewed; the next step is `finish`")
        authority = Authority.open(self._directory)
        if not path_exists(self._next):
            write_key(self._next, new_key())
        key = read_key(self._next)
        if all(cert.public_key() != key.public_key() for cert in authority.trusted):
            new = sign_ca(authority.cert.subject, key, timedelta(days=days))
            write_certs(authority.cert_path, [*authority.trusted, new])

    def renew(self, more: Iterable[Path]) -> list[Path]:
        """Reissue the directory's certificates, and those in `more`, with the new CA.

        Returns:
            The files that were reissued. A repeated step skips those already done.

        Raises:
            ConfigError, OSError
        """
        if not path_exists(self._next):
            if path_exists(self._old):
                return []
            raise ConfigError("there is no new CA yet; first run the step `trust`")
        authority = Authority.open(self._directory, key_name=self._next.name)
        renewed = [
            path
            for path in dict.fromkeys([*authority.issued(), *more])
            if not is_signed_by(authority.renewable(path), authority.cert)
        ]
        for path in renewed:
            authority.renew(path)
        authority.revoke([])  # re-sign the CRL with the new CA
        key = self._directory / "ca.key"
        replace_file(self._old, key.read_bytes(), mode=KEY_MODE)
        self._next.replace(key)
        fsync_directory(self._directory)
        return renewed

    def finish(self) -> None:
        """Remove the old CA from `ca.crt`.

        Raises:
            ConfigError, OSError
        """
        if path_exists(self._next):
            raise ConfigError("the old CA is still in use; first run the step `renew`")
        if not path_exists(self._old):
            raise ConfigError("no CA rotation is in progress; the first step is `trust`")
        authority = Authority.open(self._directory)
        for path in authority.issued():
            if not is_signed_by(read_certs(path)[0], authority.cert):
                raise ConfigError(f"{path} was signed by the old CA; renew it first")
        public = read_key(self._old).public_key()
        kept = [cert for cert in authority.trusted if cert.public_key() != public]
        write_certs(authority.cert_path, kept)
        self._old.unlink()
