"""One run of each command, through every dependency. `make lowest` runs it at their floors."""

import http.client
import json
from contextlib import closing
from pathlib import Path

from pyrage.x25519 import Identity
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request

from tests.support.certificates import Certificates
from tests.support.releases import DEADLINE_S, TODAY
from tests.support.servers import Server, start_server


def etcdctl(server: Server, *arguments: str | Path) -> str:
    return TODAY.run("etcdctl", f"--endpoints={server.target}", *arguments)


def test_keys_gateway_and_data_files(tmp_path: Path) -> None:
    with start_server(data_dir=tmp_path / "data") as server:
        etcdctl(server, "put", "a", "1")
        assert json.loads(etcdctl(server, "get", "a", "-w", "json"))["kvs"][0]["value"] == "MQ=="
        connection = http.client.HTTPConnection(server.target, timeout=DEADLINE_S)
        with closing(connection):
            connection.request("POST", "/v3/kv/range", '{"key": "YQ=="}')
            assert json.load(connection.getresponse())["kvs"][0]["value"] == "MQ=="
            websocket = WSConnection(ConnectionType.CLIENT)
            connection.send(websocket.send(Request(server.target, "/v3/watch")))
            websocket.receive_data(connection.sock.recv(4096))
            assert isinstance(next(websocket.events()), AcceptConnection)
        etcdctl(server, "defrag")
        etcdctl(server, "snapshot", "save", tmp_path / "snapshot.db")
        server.kill9()
        server.restart()
        assert etcdctl(server, "get", "a") == "a\n1\n"
    assert "put" in TODAY.run("etcdutl", "inspect", "wal", "--decode", tmp_path / "data")
    TODAY.run("etcdutl", "snapshot", "status", tmp_path / "snapshot.db")


def test_tls_passwords_and_jwt(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path / "pki")
    cert, key = certificates.server
    (tmp_path / "secret").write_text("s" * 64)
    flags = [f"--cert-file={cert}", f"--key-file={key}", "--bcrypt-cost=4"]
    flags.append(f"--auth-token=jwt,priv-key={tmp_path / 'secret'},sign-method=HS256")
    with start_server(extra_flags=flags, client_schemes=("http", "https")) as server:
        etcdctl(server, "user", "add", "root:secret")
        etcdctl(server, "auth", "enable")
        secured = [f"--endpoints={server.secure_url}", f"--cacert={certificates.ca}"]
        assert TODAY.run("etcdctl", *secured, "--user=root:secret", "put", "a", "1") == "OK\n"


def test_encrypted_backup_through_fsspec(tmp_path: Path) -> None:
    identity = Identity.generate()
    (tmp_path / "key.txt").write_text(f"{identity}\n")
    (tmp_path / "store").mkdir()
    store = f"--store=local://{tmp_path / 'store'}"
    with start_server() as server:
        etcdctl(server, "put", "a", "1")
        flags = [f"--endpoints={server.target}", f"--age-recipient={identity.to_public()}"]
        TODAY.run("kvorum", "backup", "--once", store, *flags)
    flags = [f"--age-identity={tmp_path / 'key.txt'}", f"--data-dir={tmp_path / 'data'}"]
    TODAY.run("kvorum", "restore", store, *flags)
    with start_server(data_dir=tmp_path / "data") as server:
        assert etcdctl(server, "get", "a") == "a\n1\n"
