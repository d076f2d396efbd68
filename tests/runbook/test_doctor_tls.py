"""`kvorum doctor` finds the mistakes in peer TLS that a running cluster hides."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.certificates import Certificates
from tests.support.cluster import Cluster
from tests.support.ops_cli import DONE, FAILED, answer_of
from tests.support.params import extended
from tests.support.servers import free_port, start_server

KINDS = pytest.mark.parametrize("kind", ["kvorum", extended("stock3.6")])


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path, [])) as cluster:
        yield cluster


def findings(endpoint: str, *checks: str, code: int = DONE) -> list[tuple[str, str, str]]:
    answer = answer_of("doctor", "--sample-time=0", f"--endpoints={endpoint}", code=code)
    found = [one for one in answer["findings"] if one["check"] in checks]
    return [(one["severity"], one["target"], one["text"]) for one in found]


def start(cluster: Cluster, made: Certificates, kind: str, *rules: str) -> None:
    for number, rule in enumerate(rules):
        flags = [*made.flags(made.pair(f"m{number}"), "peer-"), f"--peer-cert-allowed-{rule}"]
        cluster.add_server(kind, flags=flags, peer_scheme="https")
    cluster.start()
    cluster.wait_healthy()


@KINDS
def test_doctor_names_the_member_and_the_missing_name(
    cluster: Cluster, tmp_path: Path, kind: str
) -> None:
    made, checks = Certificates(tmp_path), ("peer certificate name", "TLS reload")
    start(cluster, made, kind, *["hostname=localhost"] * 2)
    member = cluster.members[1]
    made.pair("m1", hosts=["127.0.0.1"])
    ((severity, target, text),) = findings(member.client_url, *checks, code=FAILED)
    assert (severity, target, "lacks the name localhost" in text) == ("problem", member.name, True)
    if kind == "kvorum":
        assert member.metric(r"kvorum_tls_reload_failed\{.*m1.crt.*") == 1
        cluster.restart(0)  # m1 still has a pair that it accepts
        cluster.wait_healthy()
        made.pair("m1").key.write_text("")
        ((severity, _, text),) = findings(member.client_url, *checks)
        assert (severity, "cannot reload" in text) == ("warning", True)
    made.pair("m1")
    assert not findings(member.client_url, *checks)


def test_doctor_says_that_a_member_s_own_certificate_is_revoked(tmp_path: Path) -> None:
    made = Certificates(tmp_path)
    flags = [*made.flags(made.peer, "peer-"), f"--peer-crl-file={made.crl(made.client)}"]
    with start_server(extra_flags=flags, peer_scheme="https") as server:
        made.crl(made.peer)
        text = f"{server.name} uses a revoked certificate, {made.peer.cert}"
        found = findings(server.client_url, "revoked certificate", code=FAILED)
        assert found == [("problem", server.name, text)]
        made.pair("peer")
        assert not findings(server.client_url, "revoked certificate")


@pytest.mark.extended
@KINDS
def test_members_may_allow_only_each_others_names(
    cluster: Cluster, tmp_path: Path, kind: str
) -> None:
    made = Certificates(tmp_path)
    start(cluster, made, kind, "cn=m1", "cn=m0")
    made.pair("m1")
    assert not findings(cluster.endpoints[0], "peer certificate name", "TLS reload")


@KINDS
@pytest.mark.parametrize("source", ["flags", extended("variables"), extended("second URL")])
def test_doctor_reports_a_plain_peer_url_despite_a_peer_ca(
    tmp_path: Path, kind: str, source: str
) -> None:
    made, port = Certificates(tmp_path), free_port()
    flags, env, plain = made.flags(made.peer, "peer-"), {}, f"http://127.0.0.1:{port}"
    options = {"peer_port": port}
    if source == "variables":
        flags, env = flags[:2], {"ETCD_PEER_TRUSTED_CA_FILE": str(made.ca)}
    elif source == "second URL":
        options = {"peer_port": free_port(), "peer_scheme": "https"}
        flags.append(f"--listen-peer-urls={plain},https://127.0.0.1:{options['peer_port']}")
    with start_server(kind, extra_flags=flags, env=env, **options) as server:
        ((severity, target, text),) = findings(server.client_url, "peer port access")
    assert (severity, target, f"checks none at {plain}," in text) == ("warning", "m1", True)
