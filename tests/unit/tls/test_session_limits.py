"""Limits on the work and the log output that an unauthenticated peer can cause."""

import sys
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from types import FrameType

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from OpenSSL import SSL

from kvorum.logs.logger import NO_LOG, Event, Level
from kvorum.logs.outputs import encode_json
from kvorum.tls import trust
from kvorum.tls.alerts import RejectedError
from kvorum.tls.contexts import VERSIONS, TlsClient, TlsServer
from kvorum.tls.der import Cert
from kvorum.tls.handshakes import RECORD_BYTES_MAX, describe_rejection
from kvorum.tls.names import PeerIdentity, is_uri
from kvorum.tls.screen import SMALL_CHAIN_BYTES
from kvorum.tls.session import Session, use_chain
from kvorum.tls.signatures import SLOW_CHECK_COST, check_cost, has_signed
from kvorum.tls.trust import CLIENT_AUTH, Trust
from kvorum.tls.verifier import Verifier
from tests.support.chains import Case, authority, key_of, member, name
from tests.support.rounds import rounds
from tests.support.seeds import SEED, seeds
from tests.unit.tls import hostile
from tests.unit.tls.test_verifier import CA, files, issued, named

SIGNATURE_COST_MAX = trust.MAX_FAILED_COST + 6 * SLOW_CHECK_COST
"""That of the failed checks, and of the exempt and the valid ones. A check with P-256 costs 1."""
CALLS_MAX = 150_000
"""Calls of Python and C functions, which stand for the work of parsing."""
CPU_S_MAX = 0.05
LOG_BYTES_MAX = 2000


class Metered:
    """A session, with the work of its handshake and the error that ended it."""

    counts_work = False

    def __init__(self, session: Session) -> None:
        self.session, self.cpu_s = session, 0.0
        self.calls = self.signature_cost = 0
        self.error: OSError | None = None
        self.is_over = False

    def exchange(self, data: bytes) -> bytes:
        start_s, profile = time.thread_time(), sys.getprofile()
        sys.setprofile(self._count if self.counts_work else profile)
        try:
            for start in range(0, len(data) or 1, RECORD_BYTES_MAX):
                self.is_over = self.session.handshake(data[start : start + RECORD_BYTES_MAX])
        except OSError as error:
            self.error = error
        finally:
            sys.setprofile(profile)
        self.cpu_s += time.thread_time() - start_s
        return self.session.take_output()

    def _count(self, frame: FrameType, event: str, _: object) -> None:
        self.calls += event in {"call", "c_call"}
        if event == "call" and frame.f_code is has_signed.__code__:
            self.signature_cost += check_cost(frame.f_locals["ca"])

    @property
    def decoded_bytes(self) -> int:
        """The size of the certificates that OpenSSL has decoded."""
        has_chain = self.session._connection.get_peer_certificate() is not None
        return sum(map(len, self.session.peer_chain())) if has_chain else 0


@pytest.fixture(params=["work", pytest.param("cpu", marks=pytest.mark.soak)])
def measure(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Count the work, or time it. The latter needs an idle machine."""
    monkeypatch.setattr(Metered, "counts_work", request.param == "work")


def remote_context(chain: list[bytes], version: str, key: object = None) -> SSL.Context:
    """Return a context that presents `chain`, asks for a certificate and accepts any."""
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_cipher_list(b"DEFAULT:@SECLEVEL=0")
    context.set_max_proto_version(VERSIONS[version])
    context.set_verify(SSL.VERIFY_PEER, lambda *_: True)
    context.set_session_id(b"test")
    use_chain(context, chain)
    context.use_privatekey(key or member().key)
    return context


def meet(side: TlsServer | TlsClient, context: SSL.Context) -> Metered:
    is_server = isinstance(side, TlsServer)
    ours = Metered(side.session() if is_server else side.session("localhost"))
    remote, data = Session(context, None, "localhost" if is_server else None), b""
    for _ in range(4):
        remote.handshake(data)
        data = ours.exchange(remote.take_output())
        if ours.error or ours.is_over:
            break
    return ours


def greet(server: TlsServer, data: bytes) -> Metered:
    ours = Metered(server.session())
    ours.exchange(data)
    return ours


def assert_cheap(attempt: Callable[[], Metered]) -> Metered:
    ours = attempt()
    if Metered.counts_work:
        assert ours.calls <= CALLS_MAX
        assert ours.signature_cost <= SIGNATURE_COST_MAX
    else:  # a garbage collection or a busy sibling core adds CPU time too
        assert min(attempt().cpu_s for _ in range(5)) <= CPU_S_MAX
    text = describe_rejection(ours.error) if ours.error else ""
    fields = {"remote_addr": "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535", "error": text}
    event = Event(Level.WARN, "", "rpc/acceptor.py:185", "rejected connection", fields, "")
    assert len(encode_json(event).encode()) <= LOG_BYTES_MAX
    assert str(ours.error).isprintable()
    assert len(str(ours.error).encode()) <= LOG_BYTES_MAX / 2  # a dialer logs it as it is
    return ours


@pytest.mark.slow
@pytest.mark.parametrize("generate", hostile.CHAINS)
@pytest.mark.usefixtures("measure")
@rounds(2, 12)
def test_hostile_chain_is_rejected_with_bounded_work_and_log(
    tmp_path: Path, generate: Callable[..., list[bytes]], count: int
) -> None:
    for seed in seeds(count):
        rng = Random(seed)
        ca = authority("ca", rng.choice(hostile.KINDS))
        info = files(tmp_path, issued(member(), ca))
        context = remote_context(generate(rng, ca), rng.choice(list(VERSIONS)))
        for side in (TlsServer(info, NO_LOG), TlsClient(info, NO_LOG)):
            ours = assert_cheap(partial(meet, side, context))
            assert isinstance(ours.error, RejectedError)
            assert ours.decoded_bytes <= SMALL_CHAIN_BYTES


@pytest.mark.usefixtures("measure")
@rounds(5, 30)
def test_replayed_chain_with_hostile_extras_takes_bounded_work(tmp_path: Path, count: int) -> None:
    """Anybody can replay a certificate. The handshake ends only where the key is needed."""
    for seed in seeds(count):
        rng = Random(seed)
        ca = authority("ca", rng.choice(hostile.KINDS))
        case = issued(member(), authority("x"), ca)
        chain = case.chain + rng.choice(hostile.CHAINS)(rng, ca)
        server = TlsServer(files(tmp_path, case), NO_LOG)
        assert assert_cheap(partial(greet, server, hostile.without_key(chain))).error


@pytest.mark.usefixtures("measure")
@rounds(15, 80)
def test_hostile_client_hello_takes_bounded_work_and_log(tmp_path: Path, count: int) -> None:
    info = files(tmp_path, issued(member()))
    servers = [TlsServer(info, NO_LOG), TlsServer(replace(info, trusted_ca_file=""), NO_LOG)]
    for seed in seeds(count):
        rng = Random(seed)
        assert_cheap(partial(greet, rng.choice(servers), hostile.client_hello(rng)))


def test_endless_ignored_messages_end_the_handshake(tmp_path: Path) -> None:
    client = Metered(TlsClient(files(tmp_path, issued(member())), NO_LOG).session("localhost"))
    client.exchange(b"")
    client.exchange(hostile.records(bytes(1_000_000)))  # HelloRequests
    assert isinstance(client.error, RejectedError)


@pytest.mark.slow
@pytest.mark.parametrize("version", ["TLS1.3", "TLS1.2"])
def test_large_valid_chains_are_accepted(tmp_path: Path, version: str) -> None:
    deep = issued(member(), *(replace(CA, subject=name(f"ca {n}")) for n in range(100)))
    namesakes = tuple(replace(CA, key=key_of("p384", n)) for n in range(40))
    many_names = named("localhost", *(f"host-{n}.store.test" for n in range(2500)))
    decoys = issued(member(), authority("x"), CA)
    decoys.chain[1:1] = [
        replace(authority("x"), serial=n).signed_by(authority("x")) for n in range(60)
    ]
    for case in (
        deep,
        issued(member(), authority("x"), replace(CA, key=key_of("p384", 99)), beside=namesakes),
        issued(many_names),
        decoys,
    ):
        info = replace(
            files(tmp_path, issued(member())),
            trusted_ca_file=files(tmp_path / "remote", case).trusted_ca_file,
        )
        for side in (TlsServer(info, NO_LOG), TlsClient(info, NO_LOG)):
            ours = meet(side, remote_context(case.chain, version))
            assert (ours.error, ours.session.holder.common_name) == (None, "member")


def verify(case: Case) -> None:
    Verifier(Trust(map(Cert, case.trusted)), CLIENT_AUTH).verify(case.chain, is_resumed=False)


@pytest.mark.parametrize(
    ("bits", "exponent_bits", "is_accepted"),
    [(8192, 63, True), (8200, 17, False), (2048, 64, False)],
)
def test_rsa_limits_apply_to_an_unused_certificate(
    bits: int, exponent_bits: int, is_accepted: bool
) -> None:
    case, key = issued(member()), hostile.rsa_key(Random(SEED), bits, exponent_bits)
    case.chain.append(hostile.with_key(hostile.FORGER.signed_by(CA), key))
    with nullcontext() if is_accepted else pytest.raises(RejectedError, match="RSA key"):
        verify(case)


def test_rsa_exponent_above_31_bits_signs_nothing() -> None:
    numbers = key_of("rsa2048", 0).private_numbers()
    p, q, exponent = numbers.p, numbers.q, 2**32 + 15  # a prime
    d = pow(exponent, -1, (p - 1) * (q - 1))
    public = rsa.RSAPublicNumbers(exponent, p * q)
    key = rsa.RSAPrivateNumbers(
        p, q, d, d % (p - 1), d % (q - 1), numbers.iqmp, public
    ).private_key()
    for case in (issued(member(), replace(CA, key=key)), issued(replace(member(), key=key))):
        with pytest.raises(RejectedError):
            verify(case)


def test_malformed_names_are_rejected_although_a_trusted_ca_signed_them() -> None:
    constrained = authority("ca").add(x509.NameConstraints([x509.DNSName("store")], None))
    verify(issued(named("a b.store")))
    with pytest.raises(RejectedError, match="cannot be matched"):
        verify(issued(named("a b.store"), constrained))
    uri = x509.SubjectAlternativeName([x509.UniformResourceIdentifier("spiffe://a b/etcd")])
    with pytest.raises(RejectedError, match="cannot parse"):
        verify(issued(member().add(uri)))


@pytest.mark.parametrize(
    ("uris", "are_valid"),
    [
        (
            "spiffe://store/ns/a%20b|urn:a:%zz|//h|a/b:c|https://u:p@[::1]:80/?%#f|file:///a b|*|",
            True,
        ),
        (":a|1a:b|a://h:x|a://h./|a://h/%zz|a://h h|a://[::1|a://%41|a:\n|a://u^@h|a:b#%", False),
    ],
)
def test_uris_are_parsed_as_in_go(uris: str, are_valid: bool) -> None:
    assert [uri for uri in uris.split("|") if is_uri(uri) != are_valid] == []


def test_wrong_host_error_is_short_for_any_names() -> None:
    with pytest.raises(PermissionError, match=r"^certificate is valid for \\n.{,300}, not host$"):
        PeerIdentity("", ("\n" * 1000,) * 1000).check_host("host")
