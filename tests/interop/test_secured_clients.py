"""Who gets in by TLS, and how: the same with our member as with stock's, for stock's clients."""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tests.support.certificates import Certificates, Pair
from tests.support.params import extended
from tests.support.programs import run_program
from tests.support.servers import Server, free_port, start_server
from tests.support.stock import require_stock_35
from tests.support.waiting import wait_until

KINDS = ["kvorum", extended("stock3.5"), extended("stock3.6")]
BOTH = ("http", "https")
CURL_S = 10


@pytest.fixture(params=KINDS)
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@contextmanager
def secured(kind: str, pair: Pair, *flags: str, schemes: Sequence[str] = BOTH) -> Iterator[Server]:
    own = (f"--cert-file={pair.cert}", f"--key-file={pair.key}")
    with start_server(kind, client_schemes=tuple(schemes), extra_flags=[*own, *flags]) as server:
        yield server


def curl(url: str, ca: Path, pair: Pair | None = None, *more: str) -> tuple[bool, str]:
    """Whether there was an answer, and which."""
    program = shutil.which("curl")
    if program is None:
        pytest.skip("no curl")
    shown = () if pair is None else ("--cert", str(pair.cert), "--key", str(pair.key))
    done = run_program(
        program, "-sS", "--max-time", str(CURL_S), "--cacert", ca, *shown, *more, url
    )
    return done.returncode == 0, done.stdout or done.stderr


def reaches_member(url: str, ca: Path, pair: Pair | None = None) -> bool:
    """As `curl`, to ports where stock speaks HTTP/1.1 and says that it would speak HTTP/2."""
    return curl(url, ca, pair, "--no-alpn")[0]


def test_client_port_serves_tls_and_plaintext(kind: str, certificates: Certificates) -> None:
    etcdctl = require_stock_35().etcdctl
    flags = ("--client-cert-auth", f"--trusted-ca-file={certificates.ca}")
    with secured(kind, certificates.server, *flags) as server:
        client = certificates.client
        files = [f"--cacert={certificates.ca}", f"--cert={client.cert}", f"--key={client.key}"]

        def run(*words: str) -> str:
            done = run_program(etcdctl, *words)
            return done.stdout if done.returncode == 0 else "refused"

        assert run(f"--endpoints={server.secure_url}", *files, "put", "k", "v") == "OK\n"
        assert run(f"--endpoints={server.client_url}", "get", "k") == "k\nv\n"
        listed = run(f"--endpoints={server.secure_url}", *files, "member", "list")
        assert f"{server.client_url},{server.secure_url}" in listed
        quick = ("--dial-timeout=1s", "--command-timeout=1s")
        nobody = (f"--cacert={certificates.ca}", *quick)
        assert run(f"--endpoints={server.secure_url}", *nobody, "get", "k") == "refused"


def test_client_cert_auth_accepts_only_valid_certificates(
    kind: str, certificates: Certificates
) -> None:
    revoked = certificates.pair("revoked")
    elsewhere = certificates.pair("elsewhere", hosts=("10.9.8.7",))
    crl = certificates.folder / "client.crl"
    pem = x509.load_pem_x509_crl(certificates.crl(revoked).read_bytes())
    crl.write_bytes(pem.public_bytes(Encoding.DER))  # stock 3.6 reads no other form
    flags = ("--client-cert-auth", f"--trusted-ca-file={certificates.ca}")
    with secured(kind, certificates.server, *flags, f"--client-crl-file={crl}") as server:
        url = f"{server.secure_url}/health"

        def gets_in(pair: Pair | None, *more: str) -> bool:
            return curl(url, certificates.ca, pair, *more)[0]

        assert gets_in(certificates.client)
        assert gets_in(certificates.client, "--http1.1")
        assert gets_in(elsewhere)  # clients may come from anywhere
        assert not gets_in(None)
        assert not gets_in(certificates.expired)
        assert not gets_in(certificates.other.client)
        assert not gets_in(certificates.server)  # is good for servers alone
        assert not gets_in(revoked)
        assert not gets_in(certificates.client, "--tls-max", "1.1")


def test_tls_without_trusted_ca_needs_no_client_cert(kind: str, certificates: Certificates) -> None:
    with secured(kind, certificates.server) as server:
        assert curl(f"{server.secure_url}/health", certificates.ca)[0]
        assert not curl(f"{server.secure_url}/health", certificates.other.ca)[0]


def test_trusted_ca_alone_requires_client_cert(kind: str, certificates: Certificates) -> None:
    with secured(kind, certificates.server, f"--trusted-ca-file={certificates.ca}") as server:
        assert not curl(f"{server.secure_url}/health", certificates.ca)[0]
        assert curl(f"{server.secure_url}/health", certificates.ca, certificates.client)[0]


def test_client_cert_allowed_hostname_is_enforced(kind: str, certificates: Certificates) -> None:
    named = certificates.pair("named", hosts=("good.example",))
    flags = (
        "--client-cert-auth",
        f"--trusted-ca-file={certificates.ca}",
        "--client-cert-allowed-hostname=good.example",
    )
    with secured(kind, certificates.server, *flags) as server:
        assert curl(f"{server.secure_url}/health", certificates.ca, named)[0]
        assert not curl(f"{server.secure_url}/health", certificates.ca, certificates.peer)[0]


def test_peer_and_metrics_ports_verify_client_san(kind: str, certificates: Certificates) -> None:
    elsewhere = certificates.pair("elsewhere", hosts=("10.9.8.7",))
    named = certificates.pair("named", hosts=("localhost",))
    misnamed = certificates.pair("misnamed", hosts=("no.such.name.invalid",))
    own = certificates.peer
    metrics = f"https://127.0.0.1:{free_port()}"
    flags = [
        *certificates.flags(own, "peer-"),
        f"--cert-file={own.cert}",
        f"--key-file={own.key}",
        f"--trusted-ca-file={certificates.ca}",
        f"--listen-metrics-urls={metrics}",
    ]
    with start_server(kind, extra_flags=flags, peer_scheme="https") as server:
        for url in (f"{server.peer_url}/version", f"{metrics}/metrics"):
            assert reaches_member(url, certificates.ca, own)
            assert reaches_member(url, certificates.ca, named)
            assert reaches_member(url, certificates.ca, certificates.client)  # names no host at all
            assert not reaches_member(url, certificates.ca, elsewhere)
            assert not reaches_member(url, certificates.ca, misnamed)
            assert not reaches_member(url, certificates.ca)
        server.extra_flags += ["--experimental-peer-skip-client-san-verification"]
        server.restart()
        assert reaches_member(f"{server.peer_url}/version", certificates.ca, elsewhere)
        assert not reaches_member(f"{metrics}/metrics", certificates.ca, elsewhere)


@pytest.mark.parametrize(
    "rule", ["peer-cert-allowed-cn=good", "peer-cert-allowed-hostname=good.example"]
)
def test_peer_cert_allowed_cn_and_hostname_are_enforced(
    kind: str, certificates: Certificates, rule: str
) -> None:
    good = certificates.pair("good", hosts=("127.0.0.1", "good.example"))
    flags = [
        f"--peer-cert-file={good.cert}",
        f"--peer-key-file={good.key}",
        f"--peer-trusted-ca-file={certificates.ca}",
        f"--{rule}",
    ]
    with start_server(kind, extra_flags=flags, peer_scheme="https") as server:
        assert reaches_member(f"{server.peer_url}/version", certificates.ca, good)
        assert not reaches_member(f"{server.peer_url}/version", certificates.ca, certificates.peer)


def test_auto_tls_generates_and_reuses_certificates(kind: str) -> None:
    flags = ["--auto-tls", "--peer-auto-tls"]
    with start_server(kind, client_schemes=BOTH, extra_flags=flags, peer_scheme="https") as server:
        for plane, url in (("client", server.secure_url), ("peer", server.peer_url)):
            own = server.data_dir / "fixtures" / plane / "cert.pem"
            assert reaches_member(f"{url}/version", own)
        key = server.data_dir / "fixtures" / "client" / "key.pem"
        assert key.stat().st_mode & 0o777 == 0o600
        made = key.read_bytes()
        server.restart()
        assert key.read_bytes() == made


def test_client_crl_applies_with_separate_http_port(certificates: Certificates) -> None:
    """GHSA-3wh4-j44w-pg92: it got in by gRPC when plain HTTP had a port of its own."""
    revoked = certificates.pair("revoked")
    url = f"https://127.0.0.1:{free_port()}"
    flags = [
        *certificates.flags(certificates.server),
        f"--client-crl-file={certificates.crl(revoked)}",
        f"--listen-client-http-urls={url}",
    ]
    with start_server(client_schemes=("https",), extra_flags=flags, wait=False) as server:
        wait_until(
            lambda: curl(f"{url}/health", certificates.ca, certificates.client)[0],
            server.log_text(),
        )
        assert not curl(f"{url}/health", certificates.ca, revoked)[0]
        ca = certificates.ca.read_bytes()
        for pair, gets_in in ((certificates.client, True), (revoked, False)):
            shown = grpc.ssl_channel_credentials(ca, pair.key.read_bytes(), pair.cert.read_bytes())
            with grpc.secure_channel(server.target, shown) as channel:
                status = channel.unary_unary("/etcdserverpb.Maintenance/Status")
                if gets_in:
                    assert status(b"", timeout=CURL_S)
                else:
                    with pytest.raises(grpc.RpcError):
                        status(b"", timeout=CURL_S)


def test_tls_works_on_unix_sockets(certificates: Certificates, tmp_path: Path) -> None:
    path = tmp_path / "client.sock"
    flags = [
        f"--cert-file={certificates.server.cert}",
        f"--key-file={certificates.server.key}",
        f"--listen-metrics-urls=unixs://{path}",
    ]
    with start_server(extra_flags=flags):
        by_socket = ("--unix-socket", str(path))
        assert curl("https://localhost/health", certificates.ca, None, *by_socket)[0]
        assert not curl("http://localhost/health", certificates.ca, None, *by_socket)[0]


def test_audit_log_names_client_certificate(certificates: Certificates, tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    flags = (f"--trusted-ca-file={certificates.ca}", f"--audit-log={path}")
    with secured("kvorum", certificates.server, *flags) as server:
        pair, ca = certificates.client, certificates.ca.read_bytes()
        shown = grpc.ssl_channel_credentials(ca, pair.key.read_bytes(), pair.cert.read_bytes())
        with grpc.secure_channel(server.target, shown) as channel:
            channel.unary_unary("/etcdserverpb.KV/Put")(b"\x0a\x01k", timeout=CURL_S)
        put = ("--data", '{"key":"aw=="}')
        assert curl(f"{server.secure_url}/v3/kv/put", certificates.ca, pair, *put)[0]
        named = '"certificate":"client"'
        wait_until(lambda: path.read_text().count(named) == 2, "two lines")
