"""Texts as etcdutl 3.5 gave them for `snapshot restore`."""

import pytest

from kvorum.cluster.initial_cluster import check_advertised
from kvorum.errors import ConfigError

A, B = "http://10.0.0.1:2380", "http://10.0.0.2:2380"


def known(host: str, port: int) -> str:
    addresses = {"one": "10.0.0.1", "10.0.0.1": "10.0.0.1", "10.0.0.2": "10.0.0.2"}
    if host not in addresses:
        raise OSError(f"lookup {host}: no such host")
    return f"{addresses[host]}:{port}"


@pytest.mark.parametrize("advertised", [A, "http://one:2380"])
def test_urls_match_if_they_resolve_to_same_address(advertised: str) -> None:
    check_advertised({"a": (A,)}, "a", (advertised,), known)


def test_equal_urls_match_without_resolving() -> None:
    """Stock looks the name up even then, and waits for 30 s: a restore is often done elsewhere."""
    check_advertised({"a": ("http://pod:1",)}, "a", ("http://pod:1",), known)


@pytest.mark.parametrize(
    ("advertised", "text"),
    [
        (
            (B,),
            f"--initial-cluster has a={A} but missing from --initial-advertise-peer-urls={B} "
            f'(resolved urls: "{B}" != "{A}")',
        ),
        (
            (A, B),
            f"--initial-advertise-peer-urls has {B} but missing from --initial-cluster=a={A},a={B}",
        ),
        (
            ("http://nohost:1",),
            f"--initial-cluster has a={A} but missing from "
            "--initial-advertise-peer-urls=http://nohost:1 (lookup nohost: no such host)",
        ),
    ],
)
def test_mismatched_urls_are_rejected(advertised: tuple[str, ...], text: str) -> None:
    with pytest.raises(ConfigError) as refused:
        check_advertised({"a": (A,)}, "a", advertised, known)
    assert str(refused.value) == text
