"""Discovery of members by DNS SRV records."""

import contextlib
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.client.calls.srv import SERVER_VARIABLE
from kvorum.logs.logger import NO_LOG
from kvorum.proxy.discovery import discover
from tests.support.certificates import Certificates, Pair
from tests.support.dns import name_server


@contextlib.contextmanager
def place_with(pair: Pair) -> Iterator[int]:
    """The port of somebody who shows this certificate to one client."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*pair)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)

        def serve() -> None:
            with contextlib.suppress(OSError):
                accepted, _ = listener.accept()
                with accepted, context.wrap_socket(accepted, server_side=True) as secured:
                    secured.recv(1)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            thread.join()


def test_discovery_accepts_only_members_certified_for_domain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificates = Certificates(tmp_path)
    domain = "example.test"
    own = certificates.pair("own", hosts=[domain])
    with (
        place_with(own) as good,
        place_with(certificates.server) as elsewhere,
        place_with(certificates.other.pair("other", hosts=[domain])) as unknown_ca,
        name_server(
            {
                f"_etcd-client-ssl._tcp.{domain}": [
                    (priority, 0, port, "localhost")
                    for priority, port in ((3, good), (4, elsewhere), (5, unknown_ca))
                ],
                f"_etcd-client._tcp.{domain}": [(6, 0, 1, "localhost")],
            }
        ) as names,
    ):
        monkeypatch.setenv(SERVER_VARIABLE, names)
        ca = str(certificates.ca)
        everybody = discover(domain, "", ca, insecure=True, log=NO_LOG)
        assert list(everybody.values()) == [3, 4, 5, 6]
        trusted = discover(domain, "", ca, insecure=False, log=NO_LOG)
        assert trusted == {f"https://localhost:{good}": 3}
