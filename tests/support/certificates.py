"""Certificates for tests, made in a moment: a CA, pairs of it, and pairs that nobody may take.

@pytest.fixture
def certificates(tmp_path: Path) -> Certificates:
    return Certificates(tmp_path)
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from cryptography.hazmat.primitives.serialization import Encoding

from kvorum.files.durable import replace_file
from kvorum.tls.authority import Authority, Usage
from kvorum.tls.issuer import Signer
from kvorum.tls.pem import read_certs, read_key

HERE = ("127.0.0.1", "::1", "localhost")


class Pair(NamedTuple):
    """The files of a certificate and its key."""

    cert: Path
    key: Path


class Certificates:
    """What a test asks for is made then, below `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = Authority.create(folder / "ca")
        self.ca = self.authority.cert_path

    @cached_property
    def server(self) -> Pair:
        return self.pair("server", usage=Usage.SERVER)

    @cached_property
    def client(self) -> Pair:
        return self.pair("client", usage=Usage.CLIENT, hosts=())

    @cached_property
    def peer(self) -> Pair:
        return self.pair("peer")

    @cached_property
    def expired(self) -> Pair:
        """Good for server and client until yesterday."""
        return self.pair("expired", days=1, valid_from=datetime.now(UTC) - timedelta(days=2))

    @cached_property
    def not_yet_valid(self) -> Pair:
        """Good for server and client from tomorrow."""
        return self.pair("not-yet-valid", valid_from=datetime.now(UTC) + timedelta(days=1))

    @cached_property
    def other(self) -> Certificates:
        """The same names, signed by a CA that nobody trusts."""
        return Certificates(self.folder / "other")

    def pair(
        self,
        name: str,
        *,
        common_name: str | None = None,
        hosts: Sequence[str] = HERE,
        usage: Usage = Usage.PEER,
        days: int = 365,
        valid_from: datetime | None = None,
    ) -> Pair:
        """`name.crt` and `name.key`; called again with the same name, it renews them."""
        pair = Pair(self.folder / f"{name}.crt", self.folder / f"{name}.key")
        self.authority.issue(
            *pair,
            common_name=name if common_name is None else common_name,
            hosts=hosts,
            usage=usage,
            days=days,
            valid_from=valid_from,
        )
        return pair

    def flags(self, pair: Pair, side: str = "") -> list[str]:
        """Return a member's flags for mutual TLS with clients, or with `side` "peer-" its peers."""
        files = {"cert": pair.cert, "key": pair.key, "trusted-ca": self.ca}
        flags = [f"--{side}{name}-file={path}" for name, path in files.items()]
        return [*flags, f"--{side}client-cert-auth"]

    def crl(self, *revoked: Pair) -> Path:
        """A list of revoked certificates, `ca.crl`; called again, it is replaced."""
        path = self.folder / "ca.crl"
        signer = Signer(self.authority.cert, read_key(self.authority.cert_path.with_name("ca.key")))
        serials = {read_certs(pair.cert)[0].serial_number: datetime.now(UTC) for pair in revoked}
        replace_file(path, signer.sign_crl(serials).public_bytes(Encoding.PEM))
        return path
