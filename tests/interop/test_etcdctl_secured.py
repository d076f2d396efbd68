"""Our etcdctl does what stock's does on servers with users and with TLS."""

import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.interop.etcdctl_runner import SAME_IDENTITY, assert_same, run_script
from tests.interop.etcdctl_table import AUTH, AUTH_SETUP, TLS
from tests.support.certificates import Certificates, Pair
from tests.support.cluster import start_member
from tests.support.commands import OURS
from tests.support.dns import name_server
from tests.support.params import extended
from tests.support.programs import run_program, start_program
from tests.support.servers import Server, free_port
from tests.support.stock import require_stock, require_stock_35
from tests.support.waiting import wait_until

KINDS = (extended("stock3.5"), "kvorum3.5")
"""Servers that both clients are compared on: the outputs are those of 3.5."""


@contextmanager
def server_with_users(kind: str) -> Iterator[Server]:
    with start_member(kind, *SAME_IDENTITY) as server:
        for line in AUTH_SETUP:
            done = ours(f"--endpoints={server.target}", *shlex.split(line))
            assert done.returncode == 0, done.stderr
        yield server


@contextmanager
def server_with_tls(kind: str, pair: Pair, *flags: str) -> Iterator[Server]:
    """A server that speaks nothing but TLS."""
    port = free_port()
    tls_flags = (
        f"--listen-client-urls=https://127.0.0.1:{port}",
        f"--advertise-client-urls=https://127.0.0.1:{port}",
        f"--cert-file={pair.cert}",
        f"--key-file={pair.key}",
    )
    every_flag = (*SAME_IDENTITY, *tls_flags, *flags)
    with start_member(kind, *every_flag, client_port=port, wait=False) as server:
        server.wait_log("ready to serve client requests")
        yield server


def ours(*words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return run_program(*OURS, *words, input=stdin)


def test_etcdctl_with_auth_matches_stock() -> None:
    outcomes = []
    for client in ([str(require_stock_35().etcdctl)], OURS):
        with server_with_users("stock3.5") as server:
            outcomes.append(run_script(client, server.target, AUTH))
    assert_same(*outcomes)


@pytest.mark.parametrize("kind", KINDS)
def test_etcdctl_with_tls_matches_stock(kind: str, certificates: Certificates) -> None:
    """Our etcdctl words a failed handshake as the grpc-go in etcdctl 3.5.1 does."""
    pair = certificates.peer
    names = {
        "ca": str(certificates.ca),
        "cert": str(pair.cert),
        "key": str(pair.key),
        "other_key": str(certificates.client.key),
    }
    flags = ("--client-cert-auth", f"--trusted-ca-file={certificates.ca}")
    outcomes = []
    for client in ([str(require_stock("3.5.1").etcdctl)], OURS):
        with server_with_tls(kind, pair, *flags) as server:
            outcomes.append(run_script(client, server.target, TLS, names=names))
    assert_same(*outcomes)


@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        ("stock3.5", "expired"),  # Kvorum does not start with such a certificate
        extended("stock3.5", "unknown CA"),
        extended("stock3.5", "other names"),
        ("kvorum3.5", "unknown CA"),
        ("kvorum3.5", "other names"),
    ],
)
def test_skip_tls_verify_accepts_invalid_certificate(
    kind: str, fault: str, certificates: Certificates
) -> None:
    pair = {
        "expired": lambda: certificates.expired,
        "unknown CA": lambda: certificates.other.server,
        "other names": lambda: certificates.pair("other-names", hosts=["example.com"]),
    }[fault]()
    own = certificates.client
    flags = ("--client-cert-auth", f"--trusted-ca-file={certificates.ca}")
    big = "v" * 1_400_000
    with server_with_tls(kind, pair, *flags) as server:
        words = [f"--endpoints=https://{server.target}", f"--cert={own.cert}", f"--key={own.key}"]
        refused = ours(*words, f"--cacert={certificates.ca}", "get", "k", "--command-timeout=3s")
        assert refused.returncode == 1
        assert "x509: certificate" in refused.stderr
        words.append("--insecure-skip-tls-verify")
        put = ours(*words, "put", "k", stdin=big)
        assert (put.returncode, put.stdout, put.stderr) == (0, "OK\n", "")
        assert ours(*words, "get", "k").stdout == f"k\n{big}\n"


def test_skip_tls_verify_reports_dial_error() -> None:
    words = ("--endpoints=https://127.0.0.1:1", "--command-timeout=2s", "get", "k")
    skipping, verifying = ours("--insecure-skip-tls-verify", *words), ours(*words)
    for done in (skipping, verifying):
        assert done.returncode == 1
        assert "dial tcp 127.0.0.1:1: connect: connection refused" in done.stderr


@pytest.mark.parametrize("kind", KINDS)
def test_system_cas_are_trusted_without_cacert(
    kind: str, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(certificates.ca))
    with server_with_tls(kind, certificates.server) as server:
        done = ours(f"--endpoints=https://{server.target}", "put", "k", "v")
    assert (done.stdout, done.stderr) == ("OK\n", "")


@pytest.mark.parametrize("kind", KINDS)
def test_each_endpoint_is_verified_against_its_own_name(
    kind: str, certificates: Certificates
) -> None:
    """Also when the first one is gone: stock 3.5 has taken the name of the first for all."""
    local = certificates.pair("localhost", hosts=["localhost"])
    numeric = certificates.pair("numeric", hosts=["127.0.0.1"])
    words = [f"--cacert={certificates.ca}", "--command-timeout=20s"]
    with server_with_tls(kind, local) as first, server_with_tls(kind, numeric) as second:
        good = [f"https://localhost:{first.client_port}", f"https://127.0.0.1:{second.client_port}"]
        exchanged = f"https://127.0.0.1:{first.client_port}"
        for endpoints in (good, good[::-1], [exchanged, good[1]]):
            done = ours(*words, f"--endpoints={','.join(endpoints)}", "put", "k", "v")
            assert done.stdout == "OK\n", done.stderr
        refused = ours(*words, f"--endpoints={exchanged}", "--command-timeout=1s", "put", "k", "v")
        assert refused.returncode == 1
        first.terminate()
        done = ours(*words, f"--endpoints={','.join(good)}", "get", "k")
        assert done.stdout == "k\nv\n", done.stderr


@pytest.mark.extended
@pytest.mark.parametrize("kind", KINDS)
def test_make_mirror_logs_in_at_destination(kind: str) -> None:
    with start_member(kind) as source, server_with_users(kind) as theirs:
        mirror = (f"--endpoints={source.target}", "make-mirror", theirs.target)
        wrong = ours(*mirror, "--dest-user=u", stdin="bad\n")
        assert (wrong.returncode, wrong.stdout) == (2, "Destination Password: \n")
        ours(f"--endpoints={source.target}", "put", "foo", "mirrored")
        env = {"ETCDCTL_DEST_USER": "u", "ETCDCTL_DEST_PASSWORD": "pw"}
        with start_program(*OURS, *mirror, stderr=subprocess.PIPE, env=env) as process:
            reading = (f"--endpoints={theirs.target}", "--user=u:pw", "get", "foo")
            wait_until(lambda: ours(*reading).stdout == "foo\nmirrored\n", "nothing was mirrored")
            process.kill()
            assert process.communicate()[1] == b""


@pytest.mark.extended
def test_make_mirror_uses_destination_certificates(certificates: Certificates) -> None:
    """Each side has another CA, so the files for the source do not open the destination."""
    other = certificates.other

    def files(side: Certificates, prefix: str = "") -> list[str]:
        paths = {"cacert": side.ca, "cert": side.client.cert, "key": side.client.key}
        return [f"--{prefix}{name}={path}" for name, path in paths.items()]

    with (
        server_with_tls("kvorum", other.server, f"--trusted-ca-file={other.ca}") as theirs,
        server_with_tls(
            "kvorum", certificates.server, f"--trusted-ca-file={certificates.ca}"
        ) as source,
    ):
        here = (f"--endpoints={source.secure_url}", *files(certificates))
        there = (f"--endpoints={theirs.secure_url}", *files(other))
        assert ours(*here, "put", "foo", "mirrored").stdout == "OK\n"
        mirror = [*OURS, *here, "make-mirror", theirs.secure_url, *files(other, "dest-")]
        with start_program(*mirror, stderr=subprocess.PIPE) as process:
            wait_until(
                lambda: ours(*there, "get", "foo").stdout == "foo\nmirrored\n",
                "nothing was mirrored",
            )
            process.kill()
            assert process.communicate()[1] == b""


def test_debug_output_hides_secrets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_PASSWROD", "s3cret")
    words = ("--endpoints=127.0.0.1:1", "--command-timeout=1ms", "--debug", "get", "k")
    for who in (
        ["--user=u:s3cret"],
        ["--user=u", "--password=s3cret"],
        ["--auth-jwt-token=s3cret"],
    ):
        told = ours(*who, *words).stderr
        assert "ETCDCTL_USER=" in told
        assert "s3cret" not in told


def test_non_utf8_user_or_password_is_rejected() -> None:
    bad = "\udcff"  # how Python holds the byte 0xff of an argument
    for words in (["user", "add", f"{bad}:pw"], [f"--user=u:{bad}", "get", "k"]):
        done = ours("--endpoints=127.0.0.1:1", *words)
        assert (done.returncode, done.stderr) == (
            1,
            "Error: a name or password is not valid UTF-8\n",
        )


def test_invalid_cacert_error_names_file(certificates: Certificates) -> None:
    result = ours("--cacert", str(certificates.client.key), "get", "k")
    assert result.returncode == 128
    assert str(certificates.client.key) in result.stderr


def test_discovery_srv_without_records_fails_as_stock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with name_server({}) as server:
        monkeypatch.setenv("KVORUM_DNS_SERVER", server)
        result = ours("--discovery-srv", "example.invalid", "get", "k")
    assert result.returncode == 1
    asked = ["_etcd-client-ssl._tcp.example.invalid", "_etcd-client._tcp.example.invalid"]
    told = " and ".join(f"lookup {name} on {server}: no such host" for name in asked)
    assert result.stderr == f"Error: dns lookup errors: {told}\n"
