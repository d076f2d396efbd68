"""The files, errors and output of `kvorum pki`."""

import json
import os
import shutil
import socket
import ssl
import stat
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kvorum.cli.kvorum.program import run
from kvorum.tls.authority import Authority
from kvorum.tls.issuer import Signer
from kvorum.tls.pem import read_certs, read_crl, read_key, write_certs
from tests.support.certificates import Certificates, Pair
from tests.support.servers import free_port
from tests.unit.tls.handshakes import handshake

PEM = Encoding.PEM


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path / "pki"


class Commands:
    """Runs `kvorum pki`."""

    def __init__(self, capfd: pytest.CaptureFixture[str]) -> None:
        self._capfd = capfd

    def __call__(self, *words: str, code: int = 0) -> str:
        """The output, or the error of a command that must fail."""
        assert run(["pki", *words]) == code
        reported = self._capfd.readouterr()
        return reported.err if code and reported.err else reported.out

    def certs(self, *words: str, code: int = 0) -> list[dict[str, Any]]:
        return json.loads(self(*words, "--output=json", code=code))["certificates"]


def pair_in(directory: Path, name: str) -> Pair:
    return Pair(directory / f"{name}.crt", directory / f"{name}.key")


@pytest.fixture
def pki(capfd: pytest.CaptureFixture[str]) -> Commands:
    return Commands(capfd)


def test_init_and_issue_create_cluster_certificates(pki: Commands, directory: Path) -> None:
    assert "Next: kvorum pki issue server" in pki("init")
    pki("issue", "server", "m1=10.0.0.1", "m2=10.0.0.2,m2.example.com")
    pki("issue", "client", "root")
    assert "  subject    no common name (client)\n" in pki("issue", "proxy", "between")
    m2, root, proxy = pki.certs("show", "pki/m2.crt", "pki/root.crt", "pki/between.crt")
    hosts = ["m2", "m2.example.com", "localhost", "10.0.0.2", "127.0.0.1", "::1"]
    assert (m2["names"], m2["usages"], m2["days_left"]) == (hosts, ["server", "client"], 365)
    assert (root["common_name"], root["names"], root["usages"]) == ("root", [], ["client"])
    assert (proxy["common_name"], proxy["names"], proxy["usages"]) == ("", [], ["client"])
    ca = directory / "ca.crt"
    pairs = pair_in(directory, "m1"), pair_in(directory, "root")
    assert handshake(*pairs, server_ca=ca, client_ca=ca, host="10.0.0.1") == "root"


def test_keys_are_readable_only_by_owner(pki: Commands, directory: Path) -> None:
    pki("init")
    pki("issue", "server", "m1")
    pki("renew", "--new-key")
    pki("rotate-ca", "trust")
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in directory.glob("*.key")}
    assert modes == dict.fromkeys(("ca.key", "ca-next.key", "m1.key"), 0o600)


def test_kubeadm_node_pairs_use_kubeadm_names(pki: Commands, tmp_path: Path) -> None:
    directory = tmp_path / "kubernetes" / "pki" / "etcd"
    pki("init", f"--dir={directory}")
    pki("issue", "kubeadm", "node1=10.0.0.1", f"--dir={directory}")
    beside = ("ca", "server", "peer", "healthcheck-client")
    assert {path.name for path in directory.glob("*.crt")} == {f"{name}.crt" for name in beside}
    (above,) = pki.certs("show", str(directory.parent / "apiserver-etcd-client.crt"))
    assert (above["common_name"], above["problems"]) == ("kube-apiserver-etcd-client", [])
    assert len(pki.certs("renew", f"--dir={directory}")) == 4  # the one above as well


def test_pair_of_an_api_server_needs_no_name(pki: Commands) -> None:
    pki("init")
    (cert,) = pki.certs("issue", "apiserver")
    assert cert["source"] == "pki/apiserver-etcd-client.crt"


def test_existing_files_are_replaced_only_on_request(pki: Commands, directory: Path) -> None:
    pki("init")
    pki("issue", "server", "m1")
    before = {path: path.read_bytes() for path in directory.rglob("*.*")}
    assert "ca.crt already exists" in pki("init", code=1)
    assert "m1.crt already exists" in pki("issue", "server", "m0", "m1", code=1)
    assert {path: path.read_bytes() for path in directory.rglob("*.*")} == before
    pki("issue", "server", "m1", "--overwrite")
    assert (directory / "m1.key").read_bytes() != before[directory / "m1.key"]


def test_renew_preserves_certificate_fields(pki: Commands, directory: Path) -> None:
    pki("init")
    (old,) = pki.certs("issue", "server", "m1=10.0.0.1", "--days=20")
    key = (directory / "m1.key").read_bytes()
    (new,) = pki.certs("renew")
    same = ("common_name", "names", "usages", "days_left", "problems")
    assert [new[name] for name in same] == [old[name] for name in same]
    assert new["serial"] != old["serial"]
    assert (directory / "m1.key").read_bytes() == key
    (newer,) = pki.certs("renew", "--new-key", "--days=40")
    assert (newer["days_left"], newer["problems"]) == (40, [])
    assert (directory / "m1.key").read_bytes() != key


def test_renew_skips_certificates_that_are_not_due(pki: Commands) -> None:
    pki("init")
    pki("issue", "server", "soon", "--days=20")
    pki("issue", "server", "late")
    assert [cert["common_name"] for cert in pki.certs("renew", "--days-left=30", "--days=365")] == [
        "soon"
    ]
    assert pki.certs("renew", "--days-left=30") == []
    assert pki("renew", "--days-left=30") == "No certificate is due for renewal.\n"


def test_renew_with_one_invalid_file_changes_none(pki: Commands, directory: Path) -> None:
    pki("init")
    pki("issue", "server", "m1")
    before = (directory / "m1.crt").read_bytes()
    assert "this is the CA itself" in pki("renew", "pki/m1.crt", "pki/ca.crt", code=1)
    assert (directory / "m1.crt").read_bytes() == before


def test_revoked_certificate_is_shown_as_such_and_not_renewed(
    pki: Commands, directory: Path
) -> None:
    pki("init")
    pki("issue", "client", "laptop", "phone")
    assert "Next: copy pki/ca.crl to every member" in pki("revoke", "pki/laptop.crt")
    pki("revoke", "pki/phone.crt")
    assert "PROBLEM    it was revoked" in pki("show", "pki/laptop.crt", code=1)
    assert "this was revoked; issue a new one" in pki("renew", "pki/laptop.crt", code=1)
    assert pki.certs("renew") == []
    pki("issue", "server", "m1")
    ca, server, laptop = (
        directory / "ca.crt",
        pair_in(directory, "m1"),
        pair_in(directory, "laptop"),
    )
    crl = directory / "crl.pem"  # OpenSSL wants this form, and etcd 3.6 the other
    crl.write_bytes(x509.load_der_x509_crl((directory / "ca.crl").read_bytes()).public_bytes(PEM))
    with pytest.raises(ssl.SSLCertVerificationError, match="revoked"):
        handshake(server, laptop, server_ca=ca, client_ca=ca, crl=crl)


def revoke(pki: Commands, *words: str) -> tuple[set[str], set[str]]:
    """The serials that the command lists as revoked and as spared."""
    answer = json.loads(pki("revoke", *words, "--output=json"))
    return {one["serial"] for one in answer["revoked"]}, {one["serial"] for one in answer["spared"]}


def serials_of(certs: list[dict[str, Any]]) -> set[str]:
    return {cert["serial"] for cert in certs}


def listed(directory: Path) -> set[str]:
    return {f"{entry.serial:x}" for entry in read_crl(directory / "ca.crl")}


def test_revoke_lists_every_certificate_of_the_name(pki: Commands, directory: Path) -> None:
    pki("init")
    pki("issue", "client", "laptop-1")
    certs = pki.certs("issue", "client", "laptop")
    certs += pki.certs("renew", "pki/laptop.crt")
    certs += pki.certs("renew", "pki/laptop.crt", "--new-key")
    certs += pki.certs("issue", "client", "laptop", "--overwrite")
    pki("rotate-ca", "trust")
    certs += [one for one in pki.certs("rotate-ca", "renew") if one["common_name"] == "laptop"]
    serials = {cert["serial"] for cert in certs}
    assert (len(serials), listed(directory)) == (5, set())
    assert revoke(pki, "pki/laptop.crt") == (serials, set())
    assert listed(directory) == serials
    text = pki("revoke", "pki/laptop.crt")
    assert all(f"  {serial}  CN=laptop, valid until " in text for serial in serials)


def test_concurrent_commands_lose_no_revocation(pki: Commands, directory: Path) -> None:
    names = [f"user{number}" for number in range(8)]
    pki("init")
    pki("issue", "client", *names)
    commands = [["pki", "revoke", f"pki/{name}.crt"] for name in names]
    commands.insert(len(names) // 2, ["pki", "renew"])
    with ThreadPoolExecutor(len(commands)) as pool:
        assert set(pool.map(run, commands)) == {0}
    issued = {f"{read_certs(path)[0].serial_number:x}" for path in directory.glob("issued/*.pem")}
    assert len(issued) >= len(names)
    assert listed(directory) == issued


@pytest.mark.parametrize("words", ["renew --new-key", "issue server m1 --overwrite"])
def test_revoke_of_an_old_copy_spares_the_later_keys(
    pki: Commands, directory: Path, words: str
) -> None:
    pki("init")
    old = pki.certs("issue", "server", "m1") + pki.certs(*words.split())
    shutil.copy(directory / "m1.crt", "stolen.pem")
    old += pki.certs("renew")  # later, but with the stolen key
    new = pki.certs(*words.split()) + pki.certs(*words.split())
    assert revoke(pki, "stolen.pem") == (serials_of(old), serials_of(new))
    assert listed(directory) == serials_of(old)
    text = pki("revoke", "stolen.pem")
    assert "Still valid, because of another key or subject:\n" in text
    assert "Next: once the new pair is deployed, copy pki/ca.crl" in text


@pytest.mark.parametrize("is_renewed", [False, True])
def test_revoke_refuses_while_an_unnamed_file_has_the_key(
    pki: Commands, directory: Path, is_renewed: bool
) -> None:
    pki("init")
    certs = pki.certs("issue", "client", "laptop")
    shutil.copy(directory / "laptop.crt", "stolen.pem")
    certs += pki.certs("renew") if is_renewed else []
    assert "the same key is still in pki/laptop.crt" in pki("revoke", "stolen.pem", code=1)
    assert not listed(directory)
    assert revoke(pki, "stolen.pem", str(directory / "laptop.crt"))[0] == serials_of(certs)
    assert revoke(pki, "stolen.pem")[0] == serials_of(certs)


def test_revoke_covers_the_key_under_another_name(pki: Commands, directory: Path) -> None:
    pki("init")
    certs = pki.certs("issue", "client", "laptop")
    shutil.copy(directory / "laptop.crt", "other.crt")
    certs += pki.certs("renew", "other.crt")
    assert revoke(pki, "pki/laptop.crt")[0] == serials_of(certs)


def test_revoke_of_another_node_s_copy_spares_the_own_file(pki: Commands, directory: Path) -> None:
    """With kubeadm's certificates, the nodes share a subject, and there is no history."""
    pki("init")
    own = pki.certs("issue", "apiserver")
    (path := directory / "apiserver-etcd-client.crt").rename("own.crt")
    other = pki.certs("issue", "apiserver", "--overwrite")
    path.rename(path.name)
    Path("own.crt").rename(path)
    shutil.rmtree(directory / "issued")
    assert revoke(pki, path.name) == (serials_of(other), serials_of(own))


@pytest.mark.parametrize("copy", ["stolen.pem", "pki/a-old.crt"])
def test_copies_without_a_generation_are_ordered_by_date(
    pki: Commands, directory: Path, copy: str
) -> None:
    """As 0.10.0 wrote them."""
    pki("init")
    authority, pair, serials = Authority.open(directory), pair_in(directory, "a"), []
    for days in (4, 3, 2, 1):
        authority.issue(*pair, common_name="a", valid_from=datetime.now(UTC) - timedelta(days))
        serials.append(f"{read_certs(pair.cert)[0].serial_number:x}")
    for path in directory.glob("issued/*.pem"):
        write_certs(path, read_certs(path))
    kept = f"pki/issued/a.crt-{serials[1]}.pem"
    shutil.copy(kept, copy)
    assert revoke(pki, copy) == revoke(pki, kept) == ({*serials[:2]}, {*serials[2:]})


@pytest.mark.parametrize("words", ["revoke pki/b.crt", "renew", "rotate-ca trust"])
@pytest.mark.parametrize("loss", ["missing", "older", "only deployed"])
def test_no_command_drops_a_revocation(
    pki: Commands, directory: Path, loss: str, words: str
) -> None:
    pki("init")
    crl, empty = directory / "ca.crl", (directory / "ca.crl").read_bytes()
    first, _ = pki.certs("issue", "client", "a", "b")
    pki("revoke", "pki/a.crt")
    crl.rename(directory / "deployed.crl" if loss == "only deployed" else "moved.crl")
    if loss == "older":
        crl.write_bytes(empty)
    if loss == "only deployed":  # a kubeadm node that has joined later
        shutil.rmtree(directory / "issued")
    else:
        assert "it was revoked" in pki("show", "pki/a.crt", code=1)
    pki(*words.split())
    assert first["serial"] in listed(directory)
    for path in directory.glob("*.crl"):
        path.unlink()
    assert "this was revoked" in pki("renew", "pki/a.crt", code=1)


def test_ca_without_a_crl_gets_one_only_by_a_revocation(pki: Commands, directory: Path) -> None:
    pki("init")
    (directory / "ca.crl").unlink()
    certs = pki.certs("issue", "client", "a") + pki.certs("renew")
    assert not list(directory.rglob("*.crl"))
    assert revoke(pki, "pki/a.crt")[0] == serials_of(certs) == listed(directory)


def test_counted_serials_of_another_ca_are_not_adopted(pki: Commands, directory: Path) -> None:
    pki("init")
    pki("init", "--dir=other", "--common-name=other")
    signer = Signer(read_certs(Path("other/ca.crt"))[0], read_key(Path("other/ca.key")))
    foreign = signer.sign_crl({0x1000: datetime.now(UTC)}).public_bytes(PEM)
    (directory / "other.crl").write_bytes(foreign)
    certs = pki.certs("issue", "client", "a")
    pki("revoke", "pki/a.crt")
    assert listed(directory) == serials_of(certs)
    (directory / "ca.crl").write_bytes(foreign)
    assert "a list of another CA, 'other'" in pki("revoke", "pki/a.crt", code=1)
    assert (directory / "ca.crl").read_bytes() == foreign


def test_revoked_file_is_shown_as_such_after_a_rotation(pki: Commands) -> None:
    pki("init")
    pki("issue", "client", "a")
    pki("revoke", "pki/a.crt")
    for step in ("trust", "renew", "finish"):
        pki("rotate-ca", step)
    assert pki.certs("show", "pki/a.crt", code=1)[0]["problems"] == ["it was revoked"]


@pytest.mark.parametrize("is_renewed", [False, True])
def test_revoke_covers_the_files_of_a_directory_without_history(
    pki: Commands, directory: Path, is_renewed: bool
) -> None:
    """As an earlier release or kubeadm leaves it."""
    pki("init")
    certs = pki.certs("issue", "client", "laptop")
    shutil.copy(directory / "laptop.crt", "laptop.crt")
    certs += pki.certs("renew")
    shutil.rmtree(directory / "issued")
    certs += pki.certs("renew") if is_renewed else []
    assert revoke(pki, "laptop.crt", "pki/laptop.crt")[0] == serials_of(certs)


def test_revoke_spares_the_other_nodes(pki: Commands, directory: Path) -> None:
    pki("init")
    first, second = (pki.certs("issue", "kubeadm", node, "--overwrite") for node in ("n1", "n2"))
    copies = [f"pki/issued/{Path(one['source']).name}-{one['serial']}.pem" for one in first]
    serials = tuple({cert["serial"] for cert in certs} for certs in (first, second))
    assert revoke(pki, *copies) == serials
    assert listed(directory) == serials[0]
    assert "Still valid, because of another key or subject:\n" in pki("revoke", copies[0])


def test_revoke_with_a_damaged_history_changes_nothing(pki: Commands, directory: Path) -> None:
    pki("init")
    pki("issue", "client", "laptop")
    (copy,) = (directory / "issued").iterdir()
    pki("renew")
    copy.write_text("")
    assert copy.name in pki("revoke", "pki/laptop.crt", code=1)
    assert not listed(directory)


@pytest.mark.parametrize(
    ("words", "is_in_use"), [("server m1", True), ("apiserver", True), ("client bob", False)]
)
def test_revoke_names_the_flags_and_the_safe_order(
    pki: Commands, words: str, is_in_use: bool
) -> None:
    pki("init")
    text = pki("revoke", pki.certs("issue", *words.split())[0]["source"])
    assert "--client-crl-file and --peer-crl-file" in text
    steps = ("1. Issue a new pair", "2. Deploy it", "3. Copy pki/ca.crl")
    assert [step in text for step in steps] == [is_in_use] * 3


def test_only_certificates_of_the_ca_can_be_revoked(pki: Commands, tmp_path: Path) -> None:
    pki("init")
    foreign = Certificates(tmp_path / "foreign").client.cert
    assert "was not signed by pki/ca.crt" in pki("revoke", str(foreign), code=1)


def test_rotation_step_prints_next_step(pki: Commands) -> None:
    pki("init")
    pki("issue", "server", "m1")
    for step, following in (("trust", "renew"), ("renew", "finish"), ("finish", "every member")):
        assert following in pki("rotate-ca", step).rpartition("Next: ")[2]
    assert pki.certs("show", "pki/m1.crt")[0]["problems"] == []


def test_show_reports_certificate_problems(pki: Commands, tmp_path: Path) -> None:
    made = Certificates(tmp_path / "made")
    ca = f"--cacert={made.ca}"
    os.chmod(made.client.key, 0o644)
    shutil.copy(made.server.key, made.peer.key)
    nameless = made.pair("nameless", hosts=())
    for pair, reason in (
        (made.expired, "it expired on "),
        (made.not_yet_valid, "it is not valid before "),
        (made.client, "is accessible to other users: chmod 600 "),
        (made.peer, "is the key of another certificate"),
        (made.other.server, "signed by a different CA that is also named 'etcd-ca'"),
        (nameless, "it has no subjectAltName"),
    ):
        (cert,) = pki.certs("show", str(pair.cert), ca, code=1)
        assert len(cert["problems"]) == 1
        assert reason in cert["problems"][0]
    assert pki.certs("show", str(made.server.cert), ca)[0]["problems"] == []
    soon = pki("show", str(made.server.cert), ca, "--days-left=400", code=1)
    assert "PROBLEM    it expires in 365 days" in soon


@contextmanager
def served(pair: Pair) -> Iterator[str]:
    """The URL of a server that makes handshakes and says nothing."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*pair)
    with socket.create_server(("127.0.0.1", free_port())) as listener:

        def serve() -> None:
            while True:
                try:
                    connection, _ = listener.accept()
                except OSError:
                    return
                try:
                    context.wrap_socket(connection, server_side=True).close()
                except OSError:
                    connection.close()

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"https://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def test_show_fetches_server_certificate(pki: Commands, tmp_path: Path) -> None:
    made = Certificates(tmp_path / "made")
    with served(made.server) as url:
        (cert,) = pki.certs("show", url, f"--cacert={made.ca}")
        assert (cert["common_name"], cert["problems"]) == ("server", [])
        reported = pki("show", url, f"--cacert={made.other.ca}", code=1)
        assert (
            "clients reject it: it was signed by a different CA that is also named 'etcd-ca'"
            in reported
        )
    with served(made.pair("elsewhere", hosts=["10.0.0.1"])) as url:
        assert "valid for 10.0.0.1, not 127.0.0.1" in pki(
            "show", url, f"--cacert={made.ca}", code=1
        )
    with served(made.expired) as url:
        (cert,) = pki.certs("show", url, f"--cacert={made.ca}", code=1)
        assert len(cert["problems"]) == 1
    assert "refused" in pki("show", url, code=1)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("issue", "expected one of: server"),
        ("issue server", "expected one of: server"),
        ("issue apiserver a", "expected one of: server"),
        ("issue server ca", "invalid certificate name"),
        ("issue server ../a", "invalid certificate name"),
        ("rotate-ca", "expected a step"),
        ("rotate-ca finish pki/a.crt", "expected a step"),
        ("revoke", "missing argument"),
        ("show", "missing argument"),
        ("show http://127.0.0.1", "only https"),
        ("show https://127.0.0.1:99999", "only https"),
        ("show pki/ca.crt --output=xml", "--output must be one of text, json"),
    ],
)
def test_usage_error_names_missing_argument(pki: Commands, words: str, reason: str) -> None:
    pki("init")
    assert reason in pki(*words.split(), code=2)


def test_invalid_output_format_is_rejected_before_writing(pki: Commands, directory: Path) -> None:
    pki("init", "--output=xml", code=2)
    assert not directory.exists()


def test_show_escapes_terminal_control_characters(pki: Commands, tmp_path: Path) -> None:
    made = Certificates(tmp_path / "made")
    evil = made.pair("evil", common_name="a\x1b[2J\nb")
    assert "subject    a\ufffd[2J\ufffdb (" in pki("show", str(evil.cert), f"--cacert={made.ca}")


def test_missing_file_is_named(pki: Commands) -> None:
    for flag in ("cacert", "cert"):
        reported = pki("show", "https://127.0.0.1:1", f"--{flag}=nix.crt", code=1)
        assert "nix." in reported
    assert "create one with `kvorum pki init --dir=pki`" in pki("issue", "client", "a", code=1)
    assert pki("show", "pki/a.crt", code=1) == "Error: pki/a.crt: no such file or directory\n"


def test_key_content_is_never_printed(pki: Commands, directory: Path) -> None:
    pki("init")
    secret = (directory / "ca.key").read_text().replace("BEGIN PRIVATE", "BEGIN")
    (directory / "ca.key").write_text(secret)
    reported = pki("issue", "client", "a", code=1)
    assert reported == "Error: pki/ca.key: no PEM private key found\n"


def test_help_examples_are_runnable(pki: Commands) -> None:
    assert "\n    kvorum pki issue client root backup\n" in pki("issue", "--help")
