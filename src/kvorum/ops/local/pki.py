"""The certificates of a cluster on this machine, in its folder `pki`."""

from __future__ import annotations

from pathlib import Path

from kvorum.client import TlsOptions
from kvorum.tls.authority import Authority, Usage

HOSTS = ("localhost", "127.0.0.1", "::1")


class Certificates:
    """One pair for all members, for they are on one machine, and one for clients."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder / "pki"
        self.ca = self._folder / "ca.crt"
        self.client_cert, self.client_key = self._folder / "root.crt", self._folder / "root.key"
        self._cert, self._key = self._folder / "member.crt", self._folder / "member.key"

    def make(self) -> None:
        """Issue both pairs anew: a cluster that nobody has started for a year starts again.

        Raises:
            ConfigError, OSError
        """
        if not self.ca.exists():
            (self._folder / "ca.key").unlink(missing_ok=True)  # of a start that was broken off
            Authority.create(self._folder, common_name="local-cluster")
        authority = Authority.open(self._folder)
        authority.issue(self._cert, self._key, common_name="member", hosts=HOSTS)
        authority.issue(self.client_cert, self.client_key, common_name="root", usage=Usage.CLIENT)

    def member_flags(self) -> list[str]:
        """What `etcd` is given."""
        return [
            f"--{plane}{flag}"
            for plane in ("", "peer-")
            for flag in (
                "client-cert-auth",
                f"trusted-ca-file={self.ca}",
                f"cert-file={self._cert}",
                f"key-file={self._key}",
            )
        ]

    def client_options(self) -> TlsOptions:
        return TlsOptions(
            ca_file=str(self.ca), cert_file=str(self.client_cert), key_file=str(self.client_key)
        )
