"""Who gives `kvorum` a wrong URL or certificate is told which flag to change."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.certificates import Certificates, Pair
from tests.support.commands import etcdctl, output_of, own_address, running_etcd
from tests.support.ops_cli import FAILED, kvorum
from tests.support.servers import start_server

SECURED_PORT = 2389


@pytest.fixture(scope="module")
def revoked(certificates: Certificates) -> Pair:
    return certificates.pair("revoked")


@pytest.fixture(scope="module")
def address(
    certificates: Certificates, revoked: Pair, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    """Of a member that speaks HTTP on one port, and on another one TLS alone."""
    address = own_address()
    pair = certificates.pair("member", hosts=(address,))
    flags = [
        f"--listen-client-urls=http://{address}:2379,https://{address}:{SECURED_PORT}",
        f"--advertise-client-urls=https://{address}:{SECURED_PORT}",
        f"--listen-peer-urls=http://{address}:2380",
        *certificates.flags(pair),
        f"--client-crl-file={certificates.crl(revoked)}",
    ]
    with running_etcd(tmp_path_factory.mktemp("member"), flags, address=address):
        yield address


def shown(pair: Pair) -> list[str]:
    return [f"--cert={pair.cert}", f"--key={pair.key}"]


def error_of(url: str, *flags: str) -> str:
    done = kvorum("member", "list", f"--endpoints={url}", *flags)
    assert done.returncode == FAILED, (done.stdout, done.stderr)
    return done.stderr


def test_tls_error_names_flag_to_change(
    address: str, certificates: Certificates, revoked: Pair
) -> None:
    secured, ca = f"{address}:{SECURED_PORT}", f"--cacert={certificates.ca}"
    assert "https://" in error_of(f"http://{secured}")
    assert "http://" in error_of(f"https://{address}:2379", ca).partition("2379: ")[2]
    assert "pass its CA certificate with --cacert" in error_of(f"https://{secured}")
    for flags in (
        [],
        shown(certificates.other.pair("stranger")),
        shown(revoked),
        shown(certificates.expired),
    ):
        assert "pass --cert and --key" in error_of(f"https://{secured}", ca, *flags)


def test_doctor_names_expired_client_certificate(address: str, certificates: Certificates) -> None:
    flags = f"--endpoints=https://{address}:{SECURED_PORT}", f"--cacert={certificates.ca}"
    done = kvorum("doctor", *flags, *shown(certificates.expired))
    assert "the client certificate has expired" in done.stderr


def test_snapshot_save_without_a_certificate_logs_the_cause(
    address: str, certificates: Certificates, tmp_path: Path
) -> None:
    flags = f"--endpoints=https://{address}:{SECURED_PORT}", f"--cacert={certificates.ca}"
    done = etcdctl(*flags, "--command-timeout=2s", "snapshot", "save", str(tmp_path / "db"))
    assert done.returncode == 5
    assert "remote error: tls:" in done.stderr
    assert "pass --cert and --key" in done.stderr
    assert done.stderr.endswith("Error: context deadline exceeded\n")


def test_dial_error_is_short(address: str) -> None:
    assert error_of(f"{address}:1").endswith(f"{address}:1: connection refused\n")
    assert error_of("nowhere.invalid:2379").endswith("2379: no such host\n")


def test_auth_error_names_missing_user_or_role() -> None:
    with start_server() as server:
        at = f"--endpoints={server.target}"
        for words in ("user add root:pw", "user grant-role root root", "user add alice:pw"):
            output_of(at, *words.split())
        output_of(at, "auth", "enable")
        assert "authentication is enabled; pass --user" in error_of(server.target)
        done = kvorum("keys", "top", at, "--user=alice:pw")
        assert "this needs a user with the root role" in done.stderr
