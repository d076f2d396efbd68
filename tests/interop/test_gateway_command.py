"""`etcd gateway` beside stock's: flags, errors, and clients that go through it."""

import os
from pathlib import Path

import pytest

from kvorum.cli.etcd.gateway import start
from tests.interop.test_secured_clients import curl, secured
from tests.support.certificates import Certificates
from tests.support.commands import CLIENTS, output_of
from tests.support.proxy_processes import (
    flag_defaults,
    kvorum_startup_error,
    start_proxy,
    stock_startup_error,
)
from tests.support.servers import free_port, start_server
from tests.support.stock import require_stock_35, require_stock_36
from tests.support.waiting import wait_until


@pytest.mark.parametrize("stock", [require_stock_35, require_stock_36])
def test_gateway_flags_and_defaults_match_stock(stock: object) -> None:
    known = flag_defaults(os.fspath(stock().etcd), "gateway")  # type: ignore[operator]
    del known["help"]
    assert known == {
        flag.name: "" if flag.default in ("", False) else flag.kind.show(flag.default)
        for flag in start.flags
    }


@pytest.mark.parametrize(
    "flags",
    [
        ["--endpoints=foo"],
        ["--endpoints="],
        ["--endpoints=unix://x.sock"],
        ["--listen-addr=foo"],
        ["--listen-addr=127.0.0.1:1", "--retry-delay=5"],
        ["--foo"],
    ],
)
def test_gateway_startup_errors_match_stock(
    flags: list[str], capfd: pytest.CaptureFixture[str]
) -> None:
    flags = [f"--listen-addr=127.0.0.1:{free_port()}", *flags]
    assert kvorum_startup_error(capfd, "gateway", *flags) == stock_startup_error("gateway", *flags)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_gateway_rejects_itself_as_endpoint(host: str, capfd: pytest.CaptureFixture[str]) -> None:
    """CVE-2020-15114: one client made it connect to itself until it had no files left."""
    port = free_port()
    flags = [f"--listen-addr=127.0.0.1:{port}", f"--endpoints=127.0.0.1:1,{host}:{port}"]
    assert kvorum_startup_error(capfd, "gateway", *flags) == stock_startup_error("gateway", *flags)


def test_gateway_on_wildcard_address_rejects_local_endpoints(
    capfd: pytest.CaptureFixture[str],
) -> None:
    port = free_port()
    flags = [f"--listen-addr=0.0.0.0:{port}", f"--endpoints=127.0.0.2:{port}"]
    code, told = kvorum_startup_error(capfd, "gateway", *flags)
    assert code == 1
    assert "should not resolve to the gateway listen addr" in told


def test_gateway_accepts_same_port_on_other_address() -> None:
    port = free_port()
    flags = [f"--listen-addr=127.0.0.1:{port}", f"--endpoints=127.0.0.2:{port}"]
    with start_proxy("gateway", *flags) as gateway:
        assert gateway.process.poll() is None


def test_gateway_leaves_tls_verification_to_client(tmp_path: Path) -> None:
    """CVE-2020-15136, GHSA-h8g9-6gvh-5mrc: operators believed that the gateway does."""
    certificates = Certificates(tmp_path)
    ca = certificates.ca
    with (
        secured("kvorum", certificates.server) as server,
        start_proxy(
            "gateway", f"--endpoints={server.secure_url}", f"--trusted-ca-file={ca}"
        ) as gateway,
    ):
        wait_until(lambda: "--endpoints are not verified" in gateway.log_text())
        assert curl(f"https://{gateway.target}/health", ca)[0]
        for foreign, own in zip(certificates.other.server, certificates.server, strict=True):
            foreign.replace(own)
        assert not curl(f"https://{gateway.target}/health", ca)[0]


@pytest.mark.parametrize("client", CLIENTS)
def test_gateway_forwards_and_skips_dead_endpoint(client: str) -> None:
    dead = f"127.0.0.1:{free_port()}"
    with (
        start_server("stock") as server,
        start_proxy("gateway", f"--endpoints={dead},{server.client_url}") as gateway,
    ):
        through = f"--endpoints={gateway.target}"
        assert output_of(through, "put", "k", "v", client=client) == "OK\n"
        assert output_of(through, "get", "k", client=client) == "k\nv\n"
        wait_until(lambda: "deactivated endpoint" in gateway.log_text())
