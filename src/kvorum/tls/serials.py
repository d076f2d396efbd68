"""Decides whether a CRL revokes a certificate chain.

Stock compares only serial numbers, but a number is unique only for one issuer (RFC 5280, 4.1.2.2),
and `openssl ca` counts from the same start in every CA. Stock also honors a CRL of any signer, on
which operators rely. So an entry is ignored only where it clearly means another certificate: its
number is too short to be random, and its CRL is that of another CA that we know.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

RANDOM_SERIAL_MIN: Final = 2**63
"""A number of 64 bits or more was not counted, so no other CA has it."""

type Revoked = Mapping[int, frozenset[bytes]]
"""For each listed serial number, the names of the CAs whose CRLs list it."""


class Serials(NamedTuple):
    """The certificates of a chain, as a CRL names them. Names are DER."""

    certs: tuple[tuple[int, bytes], ...] = ()
    """The serial number and the issuer of each."""
    path_cas: tuple[bytes, ...] = ()
    """The issuers on the verified path. A forged name could pass an entry off as another CA's."""
    trusted_cas: frozenset[bytes] = frozenset()

    def numbers(self) -> set[int]:
        return {number for number, _ in self.certs}

    def find_revoked(self, revoked: Revoked) -> int | None:
        """Return the serial number of a certificate that is revoked, if there is one."""
        for number, issuer in self.certs:
            for lister in revoked.get(number, ()):
                is_known = lister in self.path_cas or lister in self.trusted_cas
                if lister == issuer or not is_known or number >= RANDOM_SERIAL_MIN:
                    return number
        return None
