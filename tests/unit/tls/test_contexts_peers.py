"""A peer certificate's problems are warnings at the start, and a reload must not add one."""

from dataclasses import replace
from itertools import combinations, product
from pathlib import Path

import pytest
from cryptography import x509

from kvorum.config.config import Config
from kvorum.embed.resources import find_start_error
from kvorum.logs.logger import NO_LOG
from kvorum.tls.contexts import TlsClient, TlsServer
from kvorum.tls.info import TlsInfo
from tests.support import chains
from tests.support.certificates import Certificates
from tests.support.chains import Case, authority, member
from tests.unit.tls.test_contexts import refusal, warnings_of
from tests.unit.tls.test_verifier import CA, ENCIPHERS_ONLY, REJECTED, files, issued, usage

TEXTS = {
    "expired": "it expired on",
    "foreign": "which is not trusted",
    "nameless": "no subjectAltName",
    "misused": "neither serverAuth nor clientAuth",
}
SUBSETS = [set(faults) for count in range(5) for faults in combinations(TEXTS, count)]
SIDES = pytest.mark.parametrize("kind", [TlsServer, TlsClient])
Kind = type[TlsServer | TlsClient]
HTTP, HTTPS = ("http://127.0.0.1:2380",), ("https://127.0.0.1:2380",)


def case_with(faults: set[str], serial: int = 1) -> Case:
    leaf = member(serial=serial, days=(-9, -1 if "expired" in faults else 30))
    if "nameless" in faults:
        del leaf.extensions[x509.SubjectAlternativeName.oid.dotted_string]
    if "misused" in faults:
        leaf.add(usage(chains.CODE))
    case = issued(leaf, authority("other", "p384") if "foreign" in faults else CA)
    return replace(case, trusted=[CA.signed_by(CA)])


def seen_by(kind: Kind, faults: set[str]) -> set[str]:
    """Nobody looks for names in the certificate of the side that dials."""
    return faults if kind is TlsServer else faults - {"nameless"}


def peer_files(folder: Path, case: Case, **more: object) -> TlsInfo:
    return files(folder, case, is_for_peers=True, **more)


@SIDES
def test_start_warns_of_each_problem(tmp_path: Path, kind: Kind) -> None:
    for faults in SUBSETS:
        warnings = warnings_of(peer_files(tmp_path, case_with(faults)), kind)
        named = {fault for fault, text in TEXTS.items() if text in " ".join(warnings)}
        assert (named, len(warnings)) == (seen_by(kind, faults), len(named)), warnings


def test_start_warns_of_each_chain_that_a_peer_rejects(tmp_path: Path) -> None:
    for reason in REJECTED.keys() - {
        "extendedKeyUsage without clientAuth",
        "'ca' has an extendedKeyUsage",
    }:
        assert reason in " ".join(warnings_of(peer_files(tmp_path, REJECTED[reason]())))
    info = peer_files(tmp_path, issued(ENCIPHERS_ONLY(member())), max_version="TLS1.2")
    assert "lacks digitalSignature" in warnings_of(info)[0]


@SIDES
def test_start_fails_for_wrong_key_or_missing_file(tmp_path: Path, kind: Kind) -> None:
    case = case_with({"expired", "foreign"})
    info = peer_files(tmp_path, replace(case, key=member("p384").key))
    assert "this is not the key of the certificate" in refusal(info, kind)
    assert "no such file" in refusal(replace(info, cert_file=str(tmp_path / "missing")), kind)


@pytest.mark.parametrize("kind", [TlsServer, pytest.param(TlsClient, marks=pytest.mark.slow)])
def test_reload_keeps_old_pair_only_for_a_new_problem(tmp_path: Path, kind: Kind) -> None:
    for old, new in product([faults for faults in SUBSETS if "misused" not in faults], repeat=2):
        side = kind(peer_files(tmp_path, case_with(old, serial=1)), NO_LOG)
        peer_files(tmp_path, case_with(new, serial=2))
        is_kept = bool(seen_by(kind, new) - old) and "expired" not in old
        assert side.certificates()[0].serial == ("1" if is_kept else "2"), (old, new)
        assert side.reload_states()[0][1] == is_kept, (old, new)


def test_reload_compares_with_the_pair_in_use(tmp_path: Path) -> None:
    side = TlsServer(peer_files(tmp_path, case_with({"expired"})), NO_LOG)
    for serial, faults, in_use in ((2, set(), "2"), (3, {"expired"}, "2"), (4, {"expired"}, "2")):
        peer_files(tmp_path, case_with(faults, serial))
        assert side.certificates()[0].serial == in_use


def with_rule(made: Certificates, rule: str, name: str, *, is_for_peers: bool = True) -> TlsInfo:
    """Issue the same files for `name`. The rule allows `a` and `b`."""
    cert, key = map(str, made.pair("peer", common_name=name, hosts=[name]))
    info = TlsInfo(cert_file=cert, key_file=key, trusted_ca_file=str(made.ca))
    return replace(info, is_for_peers=is_for_peers, **{f"allowed_{rule}s": ("a", "b")})


@SIDES
@pytest.mark.parametrize("rule", ["cn", "hostname"])
def test_reload_keeps_a_pair_that_has_an_allowed_name(
    tmp_path: Path, kind: Kind, rule: str
) -> None:
    made = Certificates(tmp_path)
    info = with_rule(made, rule, "x")
    assert f"it lacks the name a or b of --peer-cert-allowed-{rule}" in warnings_of(info, kind)[0]
    side = kind(info, NO_LOG)
    assert not side.find_certain_rejection()  # the rule may list only the other members
    for name, in_use in (("y", "y"), ("a", "a"), ("x", "a"), ("b", "b")):
        with_rule(made, rule, name)
        assert side.certificates()[0].common_name == in_use
        assert side.reload_states()[0][1] == (name != in_use)
        missing = [("a", info.cert_file), ("b", info.cert_file)] if name != in_use else []
        assert side.missing_names() == missing


def test_rule_for_clients_does_not_judge_the_members_certificate(tmp_path: Path) -> None:
    made = Certificates(tmp_path)
    side = TlsServer(with_rule(made, "hostname", "a", is_for_peers=False), NO_LOG)
    with_rule(made, "hostname", "x")
    assert side.certificates()[0].common_name == "x"


@pytest.mark.parametrize("fault", TEXTS)
def test_preflight_refuses_only_what_other_members_would_reject(tmp_path: Path, fault: str) -> None:
    info = peer_files(tmp_path, case_with({fault, "foreign"}))
    for own, others in product((HTTP, HTTPS), ((), HTTP, HTTPS)):
        config = Config(
            listen_peer_urls=own,
            initial_advertise_peer_urls=own,
            peer_cert_file=info.cert_file,
            peer_key_file=info.key_file,
            peer_trusted_ca_file=info.trusted_ca_file,
        )
        is_served, is_sent = bool(others) and own == HTTPS, others == HTTPS
        is_refused = fault != "foreign" and (is_served or (is_sent and fault != "nameless"))
        error = find_start_error(config, peer_urls=others)
        assert TEXTS[fault] in error if is_refused else not error, (own, others, error)
