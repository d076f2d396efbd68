"""The founding members that records name. Records and addresses are given; the rest is real."""

import pytest

from kvorum.client.calls.srv import LookupFailedError, Target
from kvorum.config.config import Config
from kvorum.embed.discovery_srv import LookupService, srv_cluster
from kvorum.errors import ConfigError
from kvorum.logs.outputs import stdlib_logger

ADDRESSES = {"one.example.com": "10.0.0.1", "two.example.com": "10.0.0.2"}


def resolve(host: str, port: int) -> str:
    if host not in ADDRESSES and not host[0].isdigit():
        raise OSError(f"lookup {host}: no such host")
    return f"{ADDRESSES.get(host, host)}:{port}"


def records(**services: list[Target]) -> LookupService:
    def lookup(service: str, domain: str) -> list[Target]:
        assert domain == "example.com"
        found = services.get(service.replace("-", "_"))
        if found is None:
            raise LookupFailedError(f"lookup _{service}._tcp.{domain}: no such host")
        return found

    return lookup


def discover(lookup: LookupService, **more: str) -> dict[str, tuple[str, ...]]:
    urls = ("http://10.0.0.1:2380",)
    own = Config(name="m1", discovery_srv="example.com", initial_advertise_peer_urls=urls, **more)
    return srv_cluster(own, stdlib_logger(), lookup=lookup, resolve=resolve)


BOTH = [Target("one.example.com", 2380), Target("two.example.com", 2380)]


def test_srv_names_own_member_by_address_and_numbers_others() -> None:
    found = discover(records(etcd_server=BOTH))
    assert found == {
        "m1": ("http://one.example.com:2380",),
        "0": ("http://two.example.com:2380",),
    }


def test_srv_service_name_takes_suffix() -> None:
    found = discover(records(etcd_server_prod=BOTH), discovery_srv_name="prod")
    assert len(found) == 2


def test_srv_without_own_record_is_rejected() -> None:
    others = records(etcd_server=[Target("two.example.com", 2380)])
    with pytest.raises(ConfigError, match='cannot find local etcd member "m1" in SRV records'):
        discover(others)


def test_srv_without_records_reports_both_service_names() -> None:
    with pytest.raises(ConfigError) as caught:
        discover(records())
    assert "error querying DNS SRV records for _etcd-server-ssl" in str(caught.value)
    assert "error querying DNS SRV records for _etcd-server " in str(caught.value)


def test_srv_tls_record_for_plaintext_member_is_rejected() -> None:
    secure = records(etcd_server_ssl=[Target("one.example.com", 2380)])
    with pytest.raises(
        ConfigError, match=r"scheme mismatch with expected peer http://10\.0\.0\.1:2380"
    ):
        discover(secure)


def test_srv_skips_unresolvable_target() -> None:
    targets = [Target("one.example.com", 2380), Target("nowhere.example.com", 2380)]
    found = discover(records(etcd_server=targets))
    assert list(found) == ["m1"]
