"""Every generator of a member's flags, in each of its TLS layouts: who gets into the result?"""

import os
import re
import shlex
import ssl
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest
import yaml

from kvorum.ops.deploy.pods import KUBEADM_PKI
from kvorum.ops.local.cluster import LocalCluster
from kvorum.ops.node.command_line import flags_of
from kvorum.tls.authority import Usage
from tests.support.background import RUN_S, background_runs
from tests.support.certificates import Certificates, Pair
from tests.support.chart.templates import objects, pods_of
from tests.support.ops_cli import DONE, REFUSED, answer_of, kvorum
from tests.support.params import extended
from tests.support.programs import start_program
from tests.support.servers import free_port
from tests.support.stock import require_stock
from tests.support.transcript import DOCS, steps_of
from tests.support.waiting import wait_until

ETCD = (sys.executable, "-m", "kvorum.cli.etcd")
NETWORK = f"127.{64 + os.getpid() // 256 % 128}.{os.getpid() % 256}"
"""The generators choose the ports, so each process has addresses of its own."""
HOSTS = {"m1": f"{NETWORK}.1", "m2": f"{NETWORK}.2"}


class Layout(NamedTuple):
    """Which ports require a certificate."""

    client: bool
    peer: bool


MTLS, PLAIN = Layout(True, True), Layout(False, False)
CLIENTS_ONLY, PEERS_ONLY = Layout(True, False), Layout(False, True)


def responds(url: str, pair: Pair | None = None, version=ssl.TLSVersion.TLSv1_3) -> bool:
    parts = urlsplit(url)
    connection = HTTPConnection(parts.netloc, timeout=RUN_S)
    if parts.scheme == "https":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.maximum_version = version
        if pair:
            context.load_cert_chain(*pair)
        connection = HTTPSConnection(parts.netloc, timeout=RUN_S, context=context)
    with closing(connection):
        try:
            connection.request("GET", "/version")
            return b"etcdserver" in connection.getresponse().read()
        except OSError, HTTPException:
            return False


def arguments_in(text: str, form: str) -> list[str]:
    """Return the flags in a command, a unit or a Pod."""
    if form == "pod":
        return yaml.safe_load(text)["spec"]["containers"][0]["command"][1:]
    line = re.search(r"(?m)^\S*etcd +(--.*)", text.replace("\\\n", ""))
    return shlex.split(line[1])


class Site:
    """The machines m1 and m2, whose certificates have the names of `kvorum pki` and of kubeadm."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack, self.pki = folder, stack, Certificates(folder)
        self.user = self.pki.client
        self.login = [f"--cacert={self.pki.ca}", f"--cert={self.user.cert}"]
        self.login.append(f"--key={self.user.key}")
        self.pki.authority.revoke([])
        for path in (self.pki.ca, self.pki.authority.crl_path):
            (folder / path.name).symlink_to(path)
        self.issue("localhost")

    def issue(self, *names: str) -> None:
        hosts = (*names, "127.0.0.1", *HOSTS.values())
        for name in (*HOSTS, "server", "peer"):
            self.member = self.pki.pair(name, common_name="member", hosts=hosts)

    def start(
        self, args: Sequence[str], env: Mapping[str, str] | None = None, kind: str = "kvorum"
    ) -> dict[str, str]:
        """Start a member with these flags, on its own machine's paths and loopback address."""
        name, text = flags_of(args)["name"], shlex.join(args)
        for place in (KUBEADM_PKI, "/etc/etcd"):
            text = text.replace(place, str(self.folder))
        text = text.replace("/var/lib/etcd", str(self.folder / name))
        args = shlex.split(text.replace("//127.0.0.1:", f"//{HOSTS[name]}:1"))
        program = ETCD if kind == "kvorum" else [require_stock(kind.removeprefix("stock")).etcd]
        log = self.folder / f"{name}.log"
        self.stack.enter_context(start_program(*program, *args, env=env, log=log))
        wait_until(lambda: "ready to serve client" in log.read_text(), log.read_text)
        return flags_of(args)

    def found(self, layout: Layout, *flags: str, **options) -> list[str]:
        """Start m1 as kubeadm would, with no rule for peers. Return the flags that reach it."""
        client, peer = (
            f"{'https' if has_tls else 'http'}://{HOSTS['m1']}:{port}"
            for has_tls, port in zip(layout, (2379, 2380), strict=True)
        )
        pair = Pair(self.folder / "m1.crt", self.folder / "m1.key")
        args = [
            *("--name=m1", "--data-dir=/var/lib/etcd", f"--initial-cluster=m1={peer}"),
            *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
            *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
            *(self.pki.flags(pair) if layout.client else ()),
            *(self.pki.flags(pair, "peer-") if layout.peer else ()),
            *flags,
        ]
        hidden = options.pop("in_variables", ())
        env = {
            f"ETCD_{name.upper().replace('-', '_')}": flags_of(args)[name] or "true"
            for name in hidden
        }
        self.start([one for one in args if one[2:].partition("=")[0] not in hidden], env, **options)
        return [f"--endpoints={client}", *self.login]

    def join(self, words: Sequence[str], form: str = "command") -> tuple[dict[str, str], str]:
        """Run `kvorum member`, and start m2 as it says. Return m2's flags, and the output."""
        begin = self.stack.enter_context(background_runs(self.folder))
        run = begin("member", words[0], f"--start={form}", *words[1:])
        assert run.wait_for_output("waiting for it to start"), run.text
        text = run.text.partition("empty data directory:\n\n")[2]
        flags = self.start(arguments_in(text.partition("\n\n")[0] if form == "pod" else text, form))
        run.wait_done()
        return flags, run.text

    def assert_access(self, flags: Mapping[str, str], layout: Layout) -> None:
        for url in flags["listen-client-urls"].split(","):
            assert responds(url, self.user)
            assert responds(url) != layout.client
        url = flags["listen-peer-urls"]
        assert responds(url, self.member)
        assert responds(url, self.user) == responds(url) != layout.peer


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.mark.parametrize("kind", ["kvorum", extended("stock3.6")])
@pytest.mark.parametrize("layout", [MTLS, extended(PLAIN, id="plain")], ids=str)
@pytest.mark.parametrize(("file", "form"), [("etcd.service", "systemd"), ("etcd.yaml", "pod")])
def test_deploy(site: Site, file: str, form: str, layout: Layout, kind: str) -> None:
    done = kvorum("deploy", file, f"m1={HOSTS['m1']}", f"--insecure={layout == PLAIN}")
    site.assert_access(site.start(arguments_in(done.stdout, form), kind=kind), layout)


def test_deploy_takes_the_operators_rule_for_foreign_certificates(site: Site) -> None:
    site.issue()
    done = kvorum(
        "deploy", "etcd.service", f"m1={HOSTS['m1']}", "--", "--peer-cert-allowed-cn=member"
    )
    site.assert_access(site.start(arguments_in(done.stdout, "systemd")), MTLS)


def words_of(command: str, layout: Layout) -> list[str]:
    url = f"{'https' if layout.peer else 'http'}://{HOSTS['m2']}:2380"
    return {
        "add": ["add", "m2", f"--peer-url={url}"],
        "replace": ["replace", "m1", "--name=m2", f"--peer-url={url}"],
        "scale": ["scale", "2", f"m2={url}"],
    }[command]


IN_EVERY_RUN = {("add", "pod", MTLS), ("scale", "command", CLIENTS_ONLY)}


@pytest.mark.extended
@pytest.mark.parametrize(
    ("command", "form", "layout"),
    [
        pytest.param(*case, marks=() if case in IN_EVERY_RUN else pytest.mark.extended)
        for command in ("add", "replace", "scale")
        for form in ("command", "systemd", "pod")
        for layout in (MTLS, CLIENTS_ONLY, PEERS_ONLY, PLAIN)
        if (case := (command, form, layout))
    ],
    ids=str,
)
def test_member_change(site: Site, command: str, form: str, layout: Layout) -> None:
    flags, _ = site.join([*words_of(command, layout), *site.found(layout)], form)
    # A Pod with any TLS has kubeadm's certificate for clients too.
    site.assert_access(flags, MTLS if form == "pod" and layout.peer else layout)


@pytest.mark.extended
@pytest.mark.parametrize("layout", [MTLS, extended(PLAIN, id="plain")], ids=str)
def test_local_cluster(site: Site, layout: Layout) -> None:
    ports = {"client_ports": [free_port()], "peer_ports": [free_port()]}
    with LocalCluster(site.folder / "local", size=1, secured=layout == MTLS, **ports) as cluster:
        pki = cluster.folder / "pki"
        site.user, site.member = (
            Pair(pki / f"{n}.crt", pki / f"{n}.key") for n in ("root", "member")
        )
        site.assert_access(flags_of(cluster.members[0].command()), layout)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("values", "layout"),
    [
        ("tls.source=chart", MTLS),
        extended("tls.source=cert-manager,tls.issuerRef.name=ca", MTLS),
        extended("tls.source=secrets,tls.memberSecret=a,tls.clientSecret=b", MTLS),
        extended("tls.clientCertAuth=false,auth.rootPasswordSecret=root", PEERS_ONLY),
        extended("tls.source=none", PLAIN),
    ],
    ids=str,
)
def test_chart(site: Site, values: str, layout: Layout) -> None:
    """Only the member's ports; tests/chart has the Pods."""
    (container,) = pods_of(objects("--set", values))["StatefulSet"]["spec"]["containers"]
    site.member = site.pki.pair("tls", hosts=["*.db-headless.ns.svc.cluster.local"])
    args = ["--name=m1"]
    for variable in container["env"]:
        if re.fullmatch(
            r"ETCD_(LISTEN|PEER|CLIENT|ADVERTISE|DATA).*|ETCD_.*_FILE", variable["name"]
        ):
            value = variable["value"].replace("$(KVORUM_NAMESPACE)", "ns")
            value = re.sub(r"//[^:]+:", f"//{HOSTS['m1']}:", value).replace("etcd/member", "etcd")
            args.append(f"--{variable['name'][5:].lower().replace('_', '-')}={value}")
    site.assert_access(site.start(args), layout)


def test_security_page(site: Site) -> None:
    steps = steps_of((DOCS / "operate/mtls.md").read_text())
    (text,) = (step.command for step in steps if step.command.startswith("etcd "))
    text = re.sub(r"--initial-cluster=\S+", "--initial-cluster=m1=https://$IP:2380", text)
    text = text.replace("$NAME", "m1").replace("$IP", HOSTS["m1"])
    site.assert_access(site.start(arguments_in(text, "command")), MTLS)


# What the members' command lines do not show.


@pytest.mark.parametrize("kind", ["kvorum", extended("stock3.4"), extended("stock3.6")])
def test_member_that_would_be_open_is_refused_before_the_change(site: Site, kind: str) -> None:
    hidden = ("client-cert-auth", "trusted-ca-file", "peer-client-cert-auth")
    at = site.found(MTLS, in_variables=(*hidden, "peer-trusted-ca-file"), kind=kind)
    own = [*site.pki.flags(site.member), *site.pki.flags(site.member, "peer-")]
    plain_client = f"--client-url=http://{HOSTS['m2']}:2379"
    for words, missing in (
        (words_of("add", MTLS), "--trusted-ca-file, --peer-client-cert-auth, --peer-trusted-ca"),
        ([*words_of("replace", MTLS), "--start=systemd"], "--client-cert-auth, --trusted-ca-file"),
        ([*words_of("scale", PLAIN), "--start=pod"], "give it an https:// --peer-url;"),
        ([*words_of("add", MTLS), plain_client, "--", *own], "give it an https:// --client-url;"),
    ):
        done = kvorum("member", words[0], *at, *words[1:])
        assert (done.returncode, missing in done.stderr) == (REFUSED, True), done.stderr
    assert len(answer_of("member", "list", *at)["members"]) == 1
    done = kvorum("member", *words_of("add", MTLS), *at, "--skip-check=tls", "--dry-run")
    assert done.returncode == DONE, done.stderr
    if kind == "kvorum":
        flags, output = site.join([*words_of("add", MTLS), *at, "--", *own])
        assert (
            "needs it too: --client-crl-file, --client-cert-allowed-hostname, --peer-crl" in output
        )
        site.assert_access(flags, MTLS)


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_bad_flags_are_refused_before_the_cluster_changes(site: Site, kind: str) -> None:
    at = site.found(MTLS, f"--client-crl-file={site.pki.authority.crl_path}", kind=kind)
    for command, flags, reason in (
        ("add", "--no-such-flag", "not defined: -no-such-flag"),
        ("replace", "--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "greater than max"),
        ("add", "--client-crl-file=", "give it --client-crl-file"),
    ):
        done = kvorum("member", *words_of(command, MTLS), *at, "--", *flags.split())
        assert (done.returncode, reason in done.stderr) == (REFUSED, True), done.stderr
    assert len(answer_of("member", "list", *at)["members"]) == 1


@pytest.mark.extended
@pytest.mark.parametrize("form", ["command", "pod"])
def test_member_inherits_the_crl_and_the_rule_for_peers(site: Site, form: str) -> None:
    site.issue()
    revoked = site.pki.pair("revoked", usage=Usage.CLIENT, hosts=())
    at = site.found(
        MTLS, f"--client-crl-file={site.pki.crl(revoked)}", "--peer-cert-allowed-cn=member"
    )
    flags, _ = site.join([*words_of("add", MTLS), *at], form)
    site.assert_access(flags, MTLS)
    assert not responds(flags["advertise-client-urls"], revoked)


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
@pytest.mark.parametrize("form", ["command", "pod"])
@pytest.mark.parametrize(
    ("flag", "has_tls12"),
    [
        ("--tls-min-version=TLS1.3", False),
        ("--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", False),
        ("--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", True),
    ],
)
def test_member_with_its_own_certificates_inherits_versions_and_ciphers(
    site: Site, flag: str, has_tls12: bool, form: str, kind: str
) -> None:
    own = [*site.pki.flags(site.member), *site.pki.flags(site.member, "peer-")]
    words = [*words_of("add", MTLS), *site.found(MTLS, flag, kind=kind)]
    flags, _ = site.join(words if form == "pod" else [*words, "--", *own], form)
    site.assert_access(flags, MTLS)
    for url in (flags["advertise-client-urls"], flags["listen-peer-urls"]):
        assert responds(url, site.member, ssl.TLSVersion.TLSv1_2) == has_tls12


def test_member_joins_peers_with_foreign_certificates(site: Site) -> None:
    site.issue()
    url = f"https://{HOSTS['m2']}:{free_port()}"
    words = [*words_of("scale", MTLS), f"--client-url=m2={url}", *site.found(MTLS)]
    flags, output = site.join(words)
    assert "any certificate of the peer CA will open the peer port of m2" in output
    assert responds(url, site.user)
    assert not responds(url)
    assert not responds(flags["listen-peer-urls"])


@pytest.mark.extended
def test_member_joins_peers_that_only_encrypt(site: Site) -> None:
    url = f"https://{HOSTS['m1']}:2380"
    urls = [f"--{name}={url}" for name in ("listen-peer-urls", "initial-advertise-peer-urls")]
    at = site.found(PLAIN, *urls, f"--initial-cluster=m1={url}", "--peer-auto-tls")
    site.assert_access(site.join([*words_of("add", PEERS_ONLY), *at])[0], PLAIN)


@pytest.mark.parametrize("kind", ["stock3.5", extended("stock3.4"), extended("kvorum")])
def test_peer_port_that_only_encrypts_is_not_taken_for_guarded(site: Site, kind: str) -> None:
    url = f"https://{HOSTS['m1']}:2380"
    urls = [f"--{name}={url}" for name in ("listen-peer-urls", "initial-advertise-peer-urls")]
    flags = *urls, f"--initial-cluster=m1={url}", "--peer-auto-tls"
    at = site.found(PLAIN, *flags, in_variables=["peer-auto-tls"], kind=kind)
    done = kvorum("member", *words_of("add", PEERS_ONLY), *at, "--dry-run", "--", "--peer-auto-tls")
    assert done.returncode == DONE, done.stderr


def test_member_serves_no_other_machine_if_the_others_serve_none(site: Site) -> None:
    words = ["member", *words_of("add", PEERS_ONLY), *site.found(PEERS_ONLY), "--dry-run"]
    done = kvorum(*words, "--client-url=http://192.0.2.2:2379")
    assert (done.returncode, "only on loopback" in done.stderr) == (REFUSED, True), done.stderr
    own = [*site.pki.flags(site.member), *site.pki.flags(site.member, "peer-")]
    done = kvorum(*words, "--client-url=https://192.0.2.2:2379", "--", *own)
    assert done.returncode == DONE, done.stderr


@pytest.mark.parametrize("kind", ["kvorum", extended("stock3.6")])
@pytest.mark.parametrize("has_rule", [False, True])
def test_doctor_warns_if_a_users_certificate_opens_the_peer_port(
    site: Site, has_rule: bool, kind: str
) -> None:
    at = site.found(MTLS, *["--peer-cert-allowed-hostname=localhost"] * has_rule, kind=kind)

    def warnings(*flags: str) -> list[str]:
        findings = answer_of("doctor", "--sample-time=0", *at, *flags)["findings"]
        return [one["severity"] for one in findings if one["check"] == "peer port access"]

    assert warnings() == ([] if has_rule else ["warning"])
    assert not warnings(f"--cert={site.member.cert}", f"--key={site.member.key}")
