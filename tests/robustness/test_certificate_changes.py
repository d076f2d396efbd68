"""Certificates, keys and CAs are replaced while clients connect, and none of them notices."""

import socket
import ssl
import threading
from pathlib import Path

import grpc

from kvorum.proto import rpc_pb2 as rpc
from tests.support.calls import Calls
from tests.support.certificates import Certificates, Pair
from tests.support.servers import Server, start_server
from tests.support.waiting import wait_until

CHANGES = 6
CA_EVERY = 2
CLIENTS = 3
WAIT_S = 30.0


class Files:
    """What the server and its clients use. Each file is put in its place, one after the other."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ca = folder / "trusted.crt"
        self.server = Pair(folder / "server.crt", folder / "server.key")
        self.client = Pair(folder / "client.crt", folder / "client.key")
        self.authority = Certificates(folder / "first")
        self.lock = threading.Lock()
        """Clients are no servers: they read their files between two changes."""
        self.trust(self.authority)
        self.renew()

    def trust(self, *authorities: Certificates) -> None:
        self._put(self.ca, b"".join(one.ca.read_bytes() for one in authorities))

    def renew(self) -> None:
        """Certificates with new keys."""
        with self.lock:
            made = self.authority.pair("pair")
            for used in (self.server, self.client):
                for source, target in zip(made, used, strict=True):
                    self._put(target, source.read_bytes())

    def context(self) -> ssl.SSLContext:
        with self.lock:
            context = ssl.create_default_context(cafile=self.ca)
            context.load_cert_chain(*self.client)
            return context

    def _put(self, path: Path, content: bytes) -> None:
        new = self.folder / "new"
        new.write_bytes(content)
        new.replace(path)


class Client(threading.Thread):
    """Makes one connection after the other."""

    def __init__(self, server: Server, files: Files) -> None:
        super().__init__()
        self._server = server
        self._files = files
        self.requests = 0
        self.problems: list[Exception] = []
        self.ends = threading.Event()

    def run(self) -> None:
        while not self.ends.is_set():
            try:
                response = self._server.request("/health", tls=self._files.context())
                assert response.text.startswith('{"health":"true"')
            except Exception as error:
                self.problems.append(error)
            self.requests += 1


def served(server: Server, files: Files) -> str:
    """The certificate that the server shows now."""
    address = ("127.0.0.1", server.client_port)
    with (
        socket.create_connection(address, WAIT_S) as plain,
        files.context().wrap_socket(plain, server_hostname="127.0.0.1") as secure,
    ):
        certificate = secure.getpeercert(binary_form=True)
        assert certificate is not None
        return ssl.DER_cert_to_PEM_cert(certificate)


def wait_for_next(clients: list[Client]) -> None:
    """Return once nobody works with files from before."""
    wanted = [client.requests + 2 for client in clients]

    def done() -> bool:
        behind = [c for c, count in zip(clients, wanted, strict=True) if c.requests < count]
        return not behind

    wait_until(done, "a client does not get on")


def test_certificate_and_ca_rotation_fails_no_client_request(tmp_path: Path) -> None:
    files = Files(tmp_path)
    flags = [
        f"--cert-file={files.server.cert}",
        f"--key-file={files.server.key}",
        f"--trusted-ca-file={files.ca}",
        "--client-cert-auth",
    ]
    with start_server(client_schemes=("http", "https"), extra_flags=flags) as server:
        credentials = grpc.ssl_channel_credentials(
            files.ca.read_bytes(), files.client.key.read_bytes(), files.client.cert.read_bytes()
        )
        with grpc.secure_channel(server.target, credentials) as channel:
            watch = channel.stream_stream(
                "/etcdserverpb.Watch/Watch",
                request_serializer=rpc.WatchRequest.SerializeToString,
                response_deserializer=rpc.WatchResponse.FromString,
            )(iter([rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"k"))]))
            assert next(watch).created
            clients = [Client(server, files) for _ in range(CLIENTS)]
            for client in clients:
                client.start()
            try:
                for number in range(CHANGES):
                    if number % CA_EVERY == 0:
                        old, files.authority = files.authority, Certificates(tmp_path / str(number))
                        files.trust(old, files.authority)
                        wait_for_next(clients)
                    files.renew()
                    assert served(server, files) == files.server.cert.read_text()
                    wait_for_next(clients)
                    if number % CA_EVERY == 0:
                        files.trust(files.authority)
            finally:
                for client in clients:
                    client.ends.set()
                for client in clients:
                    client.join(WAIT_S)
            problems = [problem for client in clients for problem in client.problems]
            assert not problems, (len(problems), problems[0])
            with Calls(server.target) as calls:
                calls.put(b"k", b"v")
            assert next(watch).events[0].kv.value == b"v"
        server.wait_log("reloaded TLS files")
