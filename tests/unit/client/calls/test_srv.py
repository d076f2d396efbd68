"""Records of a real name server on this machine."""

import pytest

from kvorum.client.calls.srv import (
    SERVER_VARIABLE,
    LookupFailedError,
    Target,
    client_endpoints,
    lookup,
    service_name,
)
from tests.support.dns import Zone, name_server


def test_srv_records_are_sorted_by_priority_then_weight(monkeypatch: pytest.MonkeyPatch) -> None:
    records = [
        (2, 9, 1, "last.example.com"),
        (1, 1, 2, "b.example.com"),
        (1, 5, 3, "a.example.com"),
    ]
    with name_server({"_etcd-client._tcp.example.com": records}) as server:
        monkeypatch.setenv(SERVER_VARIABLE, server)
        found = lookup("etcd-client", "example.com")
    assert found == [
        Target("a.example.com", 3, 1),
        Target("b.example.com", 2, 1),
        Target("last.example.com", 1, 2),
    ]


def test_tls_endpoints_come_first(monkeypatch: pytest.MonkeyPatch) -> None:
    records = {
        "_etcd-client._tcp.example.com": [(0, 0, 2379, "plain.example.com")],
        "_etcd-client-ssl._tcp.example.com": [(0, 0, 2379, "secure.example.com")],
    }
    with name_server(records) as server:
        monkeypatch.setenv(SERVER_VARIABLE, server)
        assert client_endpoints("example.com") == [
            "https://secure.example.com:2379",
            "http://plain.example.com:2379",
        ]


def test_service_suffix_is_appended(monkeypatch: pytest.MonkeyPatch) -> None:
    records = {"_etcd-client-prod._tcp.example.com": [(0, 0, 2379, "one.example.com")]}
    with name_server(records) as server:
        monkeypatch.setenv(SERVER_VARIABLE, server)
        assert client_endpoints("example.com", "prod") == ["http://one.example.com:2379"]
    assert service_name("etcd-client", "") == "etcd-client"


def test_missing_records_have_gos_error(monkeypatch: pytest.MonkeyPatch) -> None:
    with name_server({}) as server:
        monkeypatch.setenv(SERVER_VARIABLE, server)
        with pytest.raises(LookupFailedError) as caught:
            client_endpoints("example.invalid")
    assert str(caught.value) == (
        f"dns lookup errors: lookup _etcd-client-ssl._tcp.example.invalid on {server}: no such host"
        f" and lookup _etcd-client._tcp.example.invalid on {server}: no such host"
    )


@pytest.mark.parametrize("given", ["nonsense", "127.0.0.1:x", ":"])
def test_invalid_name_server_is_rejected(monkeypatch: pytest.MonkeyPatch, given: str) -> None:
    monkeypatch.setenv(SERVER_VARIABLE, given)
    with pytest.raises(LookupFailedError, match="must be address:port"):
        lookup("etcd-client", "example.com")


def test_relative_domain_is_tried_with_the_search_domains(zone: Zone) -> None:
    zone.add("_etcd-client._tcp.etcd.ns.svc.test", "SRV", "0 0 2379 one.test.")
    zone.resolv_conf.write_text("nameserver 127.0.0.1\nsearch other.test svc.test\n")
    assert client_endpoints("etcd.ns") == ["http://one.test:2379"]
    with pytest.raises(LookupFailedError, match="no such host"):
        client_endpoints("etcd.ns.")
