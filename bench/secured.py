"""TLS for both servers and the load generator: `python -m bench.run --tls`."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric import rsa
from tests.support.certificates import Certificates, Pair

from kvorum.tls.issuer import new_key


class Sides(NamedTuple):
    """What the two ends of a connection are told."""

    schemes: tuple[str, ...] = ("http",)
    server_flags: tuple[str, ...] = ()
    client_flags: tuple[tuple[str, str], ...] = ()


@contextmanager
def certificates(*, with_rsa: bool) -> Iterator[Certificates]:
    """All keys are ECDSA P-256, as `kvorum pki` makes them; or RSA 2048, as kubeadm does."""
    make_key = partial(rsa.generate_private_key, 65537, 2048) if with_rsa else new_key
    with tempfile.TemporaryDirectory() as folder, patch("kvorum.tls.authority.new_key", make_key):
        yield Certificates(Path(folder))


def issue_ecdsa_client(certs: Certificates) -> Pair:
    """Issue `certs.client` now, with a key that costs the load generator little to sign with."""
    with patch("kvorum.tls.authority.new_key", new_key):
        return certs.client


@contextmanager
def secured(*, with_rsa: bool = False) -> Iterator[Sides]:
    """Nobody gets in without a certificate."""
    with certificates(with_rsa=with_rsa) as made:
        yield Sides(
            ("http", "https"),  # the helpers of the tests ask by plain HTTP whether it is ready
            (
                f"--cert-file={made.server.cert}",
                f"--key-file={made.server.key}",
                f"--trusted-ca-file={made.ca}",
            ),
            (
                ("cacert", str(made.ca)),
                ("cert", str(made.client.cert)),
                ("key", str(made.client.key)),
            ),
        )
