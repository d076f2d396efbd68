"""The manual's procedures on certificates and users, with their output."""

import json
import os
import re
import shutil

import pytest

from tests.support.commands import DOCS, shell_blocks
from tests.support.params import extended
from tests.support.runbook.manual_operator import DEADLINE_S, Command, Operator
from tests.support.stock import require_stock

READY = "ready to serve client requests"
TOOLS = ("curl", "openssl")
REJECTED = 35
"""The exit code of curl for a failed handshake."""


def shell(operator: Operator, script: str, code: int = 0) -> str:
    """Run a command whose output no page shows."""
    running = operator.start(Command("", "", 0, script))
    actual_code = running.process.wait(DEADLINE_S)
    output = running.output_path.read_text()
    assert actual_code == code, (script, output)
    return output


def secure_a_cluster(operator: Operator) -> None:
    """The members read their files from `pki/`, so a change is distributed at once."""
    operator.places["/etc/etcd"] = str(operator.home / "pki")
    operator.open("operate/mtls.md", "Set up a cluster with mTLS")
    assert sum(not command.text.startswith("export ") for command in operator.pending) == 5
    while not operator.pending[0].text.startswith("etcd "):
        operator.run()
    members = [operator.begin()]
    for number in (2, 3):
        shell(operator, f"export NAME=m{number} IP=10.0.0.{number}")
        members.append(operator.start(members[0].command, on=f"m{number}"))
    for member in members:
        member.wait_for(READY)
    operator.check(members[0].command, members[0].output_path.read_text())
    operator.run_rest()


@pytest.mark.parametrize("kind", ["kvorum", extended("stock3.5"), extended("stock3.6")])
def test_C1_C2_C4_T8_five_commands_secure_a_cluster(kind: str, operator: Operator) -> None:
    if kind != "kvorum":
        (programs := operator.root / "bin").mkdir()
        (programs / "etcd").symlink_to(require_stock(kind.removeprefix("stock")).etcd)
        operator.variables["PATH"] = f"{programs}{os.pathsep}{operator.variables['PATH']}"
    secure_a_cluster(operator)
    nobody = "unset ETCDCTL_CERT ETCDCTL_KEY; etcdctl --command-timeout=2s endpoint health"
    assert "unhealthy" in shell(operator, nobody, code=1)

    operator.open("operate/renew-certificates.md", "Renew certificates")
    operator.run_rest()

    shell(operator, "kvorum pki issue client laptop")
    laptop = "ETCDCTL_CERT=pki/laptop.crt ETCDCTL_KEY=pki/laptop.key etcdctl put k v"
    assert shell(operator, laptop).endswith("OK\n")
    shell(operator, "kvorum pki renew pki/laptop.crt")
    if kind == "kvorum":
        operator.open("operate/revoke-certificate.md", "A client's key")
        operator.run()
        operator.run(code=REJECTED)
    else:  # it rejects the pair with another error
        shell(operator, "kvorum pki revoke pki/laptop.crt")
    assert "OK" not in shell(operator, f"{laptop} --command-timeout=2s", code=1)
    assert shell(operator, "etcdctl endpoint health").count("is healthy") == 3


@pytest.mark.extended
def test_members_start_with_the_optional_flags_of_the_page(operator: Operator) -> None:
    flags = re.findall(r"^\| `(--\S+)` \|", (DOCS / "operate/mtls.md").read_text(), re.MULTILINE)
    last_flag = "--peer-cert-allowed-hostname=localhost"
    appended = " ".join([last_flag, *flags])
    operator.places[last_flag] = appended.replace("/var/log/etcd/", f"{operator.home}/$NAME-")
    secure_a_cluster(operator)
    assert '"health":"true"' in shell(operator, "curl -sS http://10.0.0.2:2381/health")
    assert (operator.home / "m2-audit.log").exists()


@pytest.mark.extended
def test_leaked_keys_of_a_member_and_of_the_ca_are_replaced(operator: Operator) -> None:
    secure_a_cluster(operator)
    operator.open("operate/revoke-certificate.md", "A member's key")
    while operator.pending:
        operator.run(code=REJECTED if "curl" in operator.pending[0].text else 0)

    def keys() -> set[bytes]:
        return {path.read_bytes() for path in operator.home.glob("pki/*.key")}

    before = keys()
    operator.open("operate/leaked-ca-key.md", "Replace a leaked CA")
    while len(operator.pending) > 1:
        operator.run()
    operator.run(code=REJECTED)
    assert not before & keys()
    assert shell(operator, "etcdctl endpoint health").count("is healthy") == 3


@pytest.mark.extended
def test_kubeadm_member_rejects_a_revoked_pair_once_it_has_the_flags(operator: Operator) -> None:
    operator.places["/etc/kubernetes"] = f"{operator.root}/etc/kubernetes"
    for line in shell_blocks("reference/kubeadm.md")[0].splitlines():
        shell(operator, line)
    operator.open("operate/kubernetes/revoke-certificate.md", "Revoke a certificate under kubeadm")
    while len(operator.pending) > 1:
        operator.run()
    pki = "/etc/kubernetes/pki/etcd"
    page = (DOCS / "operate/kubernetes/revoke-certificate.md").read_text()
    flags = [
        *re.findall(r"- (--\S+crl-file=\S+)", page),
        *re.findall(r"- (--\S+-file=\S+)", (DOCS.parent / "deploy/etcd.yaml").read_text()),
        *(f"--{name}-client-urls=https://10.0.0.1:2379" for name in ("listen", "advertise")),
        "--listen-peer-urls=https://10.0.0.1:2380",
    ]
    operator.start(Command("", "", 0, f"etcd {' '.join(flags)}")).wait_for(READY)
    operator.run(code=REJECTED)
    pair = f"--cert={pki}/../apiserver-etcd-client.crt --key={pki}/../apiserver-etcd-client.key"
    operator.variables["ETCDCTL_ENDPOINTS"] = operator.translate("https://10.0.0.1:2379")
    shell(operator, f"etcdctl --cacert={pki}/ca.crt {pair} get a")


@pytest.mark.extended
def test_peer_tls_is_enabled_on_a_running_cluster(operator: Operator) -> None:
    cluster, pki = operator.cluster, operator.home / "pki"
    operator.start_cluster()
    shell(operator, "kvorum pki init")
    shell(operator, "kvorum pki issue server m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3")
    secure_urls = [f"https://{member.host}:2390" for member in cluster.members]

    def restart(index: int, *flags: str) -> None:
        cluster.members[index].extra_flags += flags  # a later flag overrides an earlier one
        cluster.restart(index)

    for index, member in enumerate(cluster.members):
        restart(
            index,
            "--peer-client-cert-auth",
            f"--peer-cert-file={pki}/{member.name}.crt",
            f"--peer-key-file={pki}/{member.name}.key",
            f"--peer-trusted-ca-file={pki}/ca.crt",
            f"--peer-crl-file={pki}/ca.crl",
            f"--listen-peer-urls={member.peer_url},{secure_urls[index]}",
        )

    ids = [f"{cluster.status(index).header.member_id:x}" for index in range(3)]
    operator.open("operate/peer-tls.md", "Enable peer TLS on a running cluster")
    operator.places[operator.pending[0].text.split()[3]] = ids[0]
    operator.run()
    for index in (1, 2):
        shell(operator, f"etcdctl member update {ids[index]} --peer-urls={secure_urls[index]}")

    for index, url in enumerate(secure_urls):
        restart(index, f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}")
    cluster.wait_healthy()
    cluster.move_leader(0)
    operator.run()


@pytest.mark.extended
@pytest.mark.skipif(not all(map(shutil.which, TOOLS)), reason=f"one of {TOOLS} is missing")
def test_T8_ca_rotation_rbac_and_curl_login(operator: Operator) -> None:
    secure_a_cluster(operator)
    operator.open("operate/rotate-ca.md", "Rotate the CA")
    while operator.pending:
        operator.run()
        shell(operator, "etcdctl endpoint health")
    shell(operator, "kvorum pki show pki/*.crt")

    for user in ("root", "alice"):
        (operator.home / f"{user}.password").write_text("secret\n")
    operator.open("operate/rbac.md", "Restrict users with RBAC")
    while len(operator.pending) > 1:
        operator.run()
    operator.run(code=1)

    operator.open("reference/security.md", "JSON gateway")
    operator.run()
    operator.variables["TOKEN"] = json.loads(operator.run())["token"]
    operator.run()


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_member_starts_with_the_jwt_key_of_the_page(operator: Operator) -> None:
    operator.open("reference/security.md", "Tokens")
    operator.run()
    flag = re.search(r"`(--auth-token=jwt,.*)`", (DOCS / "reference/security.md").read_text())[1]
    operator.start_cluster(size=1, flags=[flag.replace("jwt.key", f"{operator.home}/jwt.key")])


def test_T8_kubeadm_page_commands_succeed(operator: Operator) -> None:
    operator.places["/etc/kubernetes"] = f"{operator.root}/etc/kubernetes"
    shell(operator, "kvorum pki init")
    for page in ("reference/kubeadm.md", "operate/kubernetes/external-etcd.md"):
        for line in "".join(shell_blocks(page)).splitlines():
            shell(operator, line)
    shell(operator, "kvorum pki show /etc/kubernetes/pki/*.crt /etc/kubernetes/pki/etcd/*.crt")
