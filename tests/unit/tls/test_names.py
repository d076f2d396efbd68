"""Which hosts a certificate is good for."""

import pytest

from kvorum.tls.names import PeerIdentity, names_to_look_up
from tests.support.cases import for_each

HOLDER = PeerIdentity("m1", ("one.example", "*.wide.example"), ("10.0.0.1", "::1"))


@for_each(
    ("host", "matches_host"),
    [
        ("one.example", True),
        ("ONE.example.", True),
        ("a.one.example", False),
        ("a.wide.example", True),
        ("a.b.wide.example", False),
        ("wide.example", False),
        (".wide.example", False),
        ("m1", False),  # the common name is no host
        ("10.0.0.1", True),
        ("10.0.0.2", False),
        ("0:0:0:0:0:0:0:1", True),
        ("[::1]", True),
        ("::ffff:10.0.0.1", True),
        ("", False),
    ],
)
def test_identity_matches_its_hosts(host: str, matches_host: bool) -> None:
    assert HOLDER.matches_host(host) is matches_host


def test_peer_address_must_match_certificate() -> None:
    assert names_to_look_up(HOLDER, "10.0.0.1") == ()
    assert names_to_look_up(HOLDER, "10.0.0.9") == HOLDER.dns_names
    assert names_to_look_up(PeerIdentity("m1"), "10.0.0.9") == ()
    with pytest.raises(PermissionError, match=r"valid for 10\.0\.0\.1, not 10\.0\.0\.9"):
        names_to_look_up(PeerIdentity("m1", (), ("10.0.0.1",)), "10.0.0.9")
