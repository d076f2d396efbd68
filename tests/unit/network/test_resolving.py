import pytest

from kvorum.network.resolving import dns_resolver, look_up_address, look_up_host, resolve
from tests.support.dns import Zone, reverse_name
from tests.support.waiting import TIMEOUT_S, wait_until

ADDRESS = "127.0.0.9"


def names_of(address: str) -> list[str]:
    return look_up_address(address).result(TIMEOUT_S)


def test_ip_addresses_are_not_resolved() -> None:
    assert resolve("127.0.0.1", 2380) == "127.0.0.1:2380"
    assert resolve("::1", 2380) == "[::1]:2380"


@pytest.mark.parametrize("host", ["nohost.invalid", "a" * 64, "é" * 64])
def test_unknown_name_is_an_error(zone: Zone, host: str) -> None:
    with pytest.raises(OSError, match=f"lookup {host}: no such host"):
        resolve(host, 1)


def test_resolve_prefers_ipv4(zone: Zone) -> None:
    zone.add("a.test", "AAAA", "::1")
    zone.add("a.test", "A", ADDRESS)
    assert resolve("a.test", 1) == f"{ADDRESS}:1"


def test_lookup_waits_for_no_other_name(zone: Zone) -> None:
    zone.silent.update(f"{number}.test" for number in range(50))
    unanswered = [look_up_host(name) for name in zone.silent]
    zone.add("a.test", "A", ADDRESS)
    assert look_up_host("a.test").result(TIMEOUT_S) == [ADDRESS]
    assert not any(lookup.done() for lookup in unanswered)


def test_concurrent_lookups_of_a_name_are_one_and_later_ones_are_new(zone: Zone) -> None:
    zone.silent.add("a.test")
    lookups = [look_up_host("a.test") for _ in range(10)]
    assert not lookups[0].cancel()
    wait_until(lambda: zone.asked)
    zone.silence_ends.set()
    assert all(lookup.exception(TIMEOUT_S) for lookup in lookups)
    zone.add("a.test", "A", ADDRESS)
    assert look_up_host("a.test").result(TIMEOUT_S) == [ADDRESS]
    assert zone.asked == ["a.test", "a.test"]


def test_every_line_of_the_hosts_file_counts(zone: Zone) -> None:
    zone.hosts.write_bytes(
        b"# \xff\n127.0.0.9 a.test a # b\n::ffff:127.0.0.9\tB.test.\n127.0.0.8 b.test\nx b.test\n"
    )
    assert names_of(ADDRESS) == ["a.test", "a", "B.test"]
    for host in ("b.test", "B.TEST."):
        assert look_up_host(host).result(TIMEOUT_S) == [ADDRESS, "127.0.0.8"]
    assert not zone.asked


def test_every_valid_ptr_record_counts(zone: Zone) -> None:
    zone.add(reverse_name(ADDRESS), "PTR", "a.test.", r"x\.a.test.", "-.test.", "b.test.")
    zone.add(reverse_name("fd00::9"), "PTR", "c.test.")
    assert names_of(ADDRESS) == ["a.test", "b.test"]
    assert names_of("fd00::9") == ["c.test"]
    assert names_of("127.0.0.8") == []


@pytest.mark.parametrize(
    ("services", "name"),
    [
        ("files dns", "file.test"),
        ("dns files", "dns.test"),
        ("resolve [!UNAVAIL=return] files myhostname dns", "file.test"),
        ("resolve files", "dns.test"),
    ],
)
def test_nsswitch_orders_the_hosts_file_and_dns(zone: Zone, services: str, name: str) -> None:
    zone.nsswitch_conf.write_text(f"passwd: files\nhosts:  {services}\n")
    zone.hosts.write_text(f"{ADDRESS} file.test\n")
    zone.add(reverse_name(ADDRESS), "PTR", "dns.test.")
    assert names_of(ADDRESS) == [name]


@pytest.mark.parametrize(
    "lines", ["", "nameserver dns.test", "nameserver 127.0.0.2\nnameserver 127.0.0.1"]
)
def test_missing_invalid_and_stopped_name_servers_are_skipped(zone: Zone, lines: str) -> None:
    zone.resolv_conf.write_text(f"{lines}\noptions timeout:{2 * TIMEOUT_S:.0f}\n")
    zone.add(reverse_name(ADDRESS), "PTR", "a.test.")
    assert names_of(ADDRESS) == ["a.test"]


def test_slow_name_server_gets_as_long_as_from_go(zone: Zone) -> None:
    zone.resolv_conf.write_text("nameserver 127.0.0.1\n")
    assert (dns_resolver().timeout, dns_resolver().lifetime) == (5, 10)
