"""Which signs make a peer URL stale, if it cannot be dialed from here."""

import pytest

from kvorum.ops.doctor import peer_urls
from kvorum.ops.doctor.findings import Severity
from kvorum.ops.doctor.peer_urls import PeerSettings, judge
from kvorum.ops.status.cluster_status import MemberView
from kvorum.ops.status.http_probes import presented_certificate

OK, NOTE, _, WARNING, PROBLEM = Severity
OLD, NEW, ANY = (f"http://{host}:2380" for host in ("10.0.0.1", "10.0.0.2", "0.0.0.0"))
DIRECT, TUNNEL = "http://10.0.0.2:2379", "http://127.0.0.1:2379"

# The stored URL, the listener, the advertised URL, the endpoint, the others' links, the verdict.
CASES = {
    "moved": (OLD, NEW, NEW, DIRECT, [], WARNING),
    "moved, through a tunnel": (OLD, NEW, NEW, TUNNEL, [], WARNING),
    "only the listener moved": (OLD, NEW, OLD, DIRECT, [], WARNING),
    "moved, with a wildcard": (OLD, ANY, NEW, DIRECT, [], WARNING),
    "restored with the default": ("http://localhost:2380", NEW, NEW, DIRECT, [], WARNING),
    "updated": (NEW, NEW, OLD, TUNNEL, [], OK),
    "updated, with a wildcard": (NEW, ANY, OLD, DIRECT, [], OK),
    "updated, with a wildcard and a tunnel": (NEW, ANY, OLD, TUNNEL, [], NOTE),
    "NAT and a tunnel": (OLD, NEW, OLD, TUNNEL, [], NOTE),
    "unknown settings": (OLD, "", "", DIRECT, [], NOTE),
    "nobody connects": (OLD, "", "", TUNNEL, [False, False], PROBLEM),
    "one connects": (OLD, "", "", TUNNEL, [False, True], OK),
    "the others connect through NAT": (OLD, NEW, OLD, DIRECT, [True, True], OK),
    "updated to a wrong URL": (OLD, NEW, NEW, DIRECT, [True, True], PROBLEM),
}


@pytest.mark.parametrize("case", CASES)
def test_peer_url_verdict(case, monkeypatch):
    stored, listened, advertised, endpoint, links, severity = CASES[case]
    monkeypatch.setattr(peer_urls, "fetch", lambda *_: b"")
    member = MemberView(1, "m1", (stored,), (DIRECT,), False, endpoint)
    settings = PeerSettings(tuple(listened.split()), tuple(advertised.split()))
    by_label = dict(zip(("m2", "m3"), links, strict=False))
    assert judge(member, settings, by_label, {}, 1 + len(links)).severity is severity


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("port", ["238000", "238o"])
def test_peer_url_with_a_mistyped_port_is_a_finding(scheme, port):
    url = f"{scheme}://127.0.0.1:{port}"
    member = MemberView(1, "m1", (url,), (DIRECT,), False, DIRECT)
    certificates = {url: presented_certificate(url, None, verify=True)} if scheme == "https" else {}
    settings = PeerSettings((NEW,), (NEW,), is_local=True)
    assert judge(member, settings, {}, certificates, 1).severity is WARNING


@pytest.mark.parametrize(("advertised", "offered"), [(OLD, "URL"), (NEW, NEW)])
def test_remedy_offers_an_advertised_url_but_no_listen_url(advertised, offered, monkeypatch):
    monkeypatch.setattr(peer_urls, "fetch", lambda *_: b"")
    member = MemberView(1, "m1", (OLD,), (DIRECT,), False, DIRECT)
    finding = judge(member, PeerSettings((NEW,), (advertised,)), {"m2": False}, {}, 2)
    assert f"--peer-urls={offered}`" in finding.remediation


def test_gauge_of_zero_is_only_a_warning_if_the_member_responds_at_the_url(monkeypatch):
    monkeypatch.setattr(peer_urls, "fetch", lambda *_: b'[{"id":1,"name":"m1"}]')
    member = MemberView(1, "m1", (NEW,), (DIRECT,), False, DIRECT)
    assert judge(member, PeerSettings(), {"m2": False}, {}, 2).severity is WARNING
