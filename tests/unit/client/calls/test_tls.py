"""Reloading of a client's TLS files."""

import random
import shutil
import ssl
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kvorum import Etcd
from kvorum.client.calls.tls import ClientTls, TlsOptions
from kvorum.errors import ConfigError
from tests.support.certificates import Certificates, Pair
from tests.support.seeds import seeds
from tests.support.servers import start_server


def server_context(pair, client_ca):
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=client_ca)
    context.load_cert_chain(*pair)
    context.verify_mode = ssl.CERT_REQUIRED
    return context


def name_seen_by(server, client):
    """Return the CN that the client presents, or None if it rejects the server."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname="localhost"), server.wrap_bio(up, down, True)
    try:
        for end in ends * 2:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLCertVerificationError:
        return None
    return dict(field for (field,) in ends[1].getpeercert()["subject"])["commonName"]


@pytest.mark.slow
def test_each_connection_uses_the_last_valid_files(tmp_path, monkeypatch):
    pki = Certificates(tmp_path / "pki")
    pairs = {name: pki.pair(name) for name in "abc"}
    cas = {"old": pki, "new": pki.other}
    servers = {name: server_context(ca.server, pki.ca) for name, ca in cas.items()}
    contents = {
        "ca": {name: ca.ca.read_bytes() for name, ca in cas.items()},
        "cert": {name: pair.cert.read_bytes() for name, pair in pairs.items()},
        "key": {name: pair.key.read_bytes() for name, pair in pairs.items()},
    }
    for seed in seeds(2):
        draw = random.Random(seed)
        on_disk = {"ca": "old", "cert": "a", "key": "a"}
        for file, name in on_disk.items():
            (tmp_path / file).write_bytes(contents[file][name])
        monkeypatch.chdir(tmp_path)
        tls = ClientTls(TlsOptions(ca_file="ca", cert_file="cert", key_file="key"), verify=True)
        monkeypatch.chdir("/")
        trusted, presented = "old", "a"
        for _ in range(40):
            file = draw.choice(list(on_disk))
            name = on_disk[file] = draw.choice([*contents[file], "missing", "partial"])
            (tmp_path / file).unlink(missing_ok=True)
            if name != "missing":
                partial = draw.choice(list(contents[file].values()))[: draw.randrange(100)]
                (tmp_path / file).write_bytes(contents[file].get(name, partial))
            if on_disk["ca"] in cas:
                trusted = on_disk["ca"]
            if on_disk["cert"] == on_disk["key"] and on_disk["key"] in pairs:
                presented = on_disk["key"]
            client = tls.context if draw.random() < 0.7 else tls.go_context
            seen = {name: name_seen_by(server, client) for name, server in servers.items()}
            assert seen == dict.fromkeys(cas) | {trusted: presented}


def test_key_of_another_type_fails_with_gos_text(tmp_path):
    cert, key = Certificates(tmp_path).client
    other = ed25519.Ed25519PrivateKey.generate()
    key.write_bytes(other.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    with pytest.raises(ConfigError, match="tls: private key type does not match public key type"):
        ClientTls(TlsOptions(cert_file=str(cert), key_file=str(key)), verify=True)


def test_invalid_files_are_logged_once_and_deleted_ones_never(tmp_path, caplog):
    pki = Certificates(tmp_path)
    cert, key = pki.client
    options = TlsOptions(ca_file=str(pki.ca), cert_file=str(cert), key_file=str(key))
    tls = ClientTls(options, verify=True)
    first = tls.context
    shutil.copy(pki.server.key, key)
    assert tls.context is tls.context is first
    key.unlink()
    assert tls.context is first
    assert caplog.messages == [
        "failed to reload TLS files; keeping the previous ones: "
        "tls: private key does not match public key"
    ]


@pytest.mark.slow
def test_client_reconnects_with_its_renewed_certificate(tmp_path: Path):
    pki = Certificates(tmp_path / "pki")
    own = Pair(*(Path(shutil.copy(path, tmp_path)) for path in pki.client))
    trusted = Path(shutil.copy(pki.ca, tmp_path / "clients.crt"))
    flags = [f"--cert-file={pki.server.cert}", f"--key-file={pki.server.key}"]
    flags += [f"--trusted-ca-file={trusted}", "--client-cert-auth"]
    tls = TlsOptions(ca_file=str(pki.ca), cert_file=str(own.cert), key_file=str(own.key))
    with (
        start_server(extra_flags=flags, client_schemes=("http", "https")) as server,
        Etcd(server.secure_url, tls=tls, timeout_s=60) as etcd,
    ):
        etcd.put("key", "value")
        for new, old in zip((*pki.other.client, pki.other.ca), (*own, trusted), strict=True):
            shutil.copy(new, old)
        server.kill9()
        server.restart()
        assert [etcd.get("key") for _ in range(20)] == ["value"] * 20
