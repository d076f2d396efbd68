"""Which kinds of port disconnect a client that pings too often, beside stock."""

import pytest

from kvorum.http2 import frames
from tests.support.bare_clients import Http2, tls_context
from tests.support.certificates import Certificates
from tests.support.proxy_processes import start_proxy
from tests.support.servers import free_port, start_server

PINGS = 8


def limits_pings(port: int, certificates: Certificates | None) -> bool:
    context = certificates and tls_context(certificates.ca, certificates.client)
    if context:
        context.set_alpn_protocols(["h2"])
    with Http2(port, context) as client:
        client.flush()
        client.socket.sendall(frames.frame(frames.PING, 0, 0, bytes(8)) * PINGS)
        acks = 0
        while acks < PINGS:
            high, low, kind, _, _ = frames.FRAME_HEAD.unpack(client.read(frames.FRAME_HEAD.size))
            if client.read(high << 8 | low).endswith(b"too_many_pings"):
                return True
            acks += kind == frames.PING
        return False


@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_only_ports_that_grpc_serves_itself_limit_pings(kind: str, certificates: Certificates):
    tls = certificates.flags(certificates.server)
    plain, shared, metrics, grpc_only, http_only = (free_port() for _ in range(5))
    urls = [
        f"--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{shared}",
        f"--listen-metrics-urls=https://127.0.0.1:{metrics}",
    ]
    with start_server(kind, client_port=plain, extra_flags=[*tls, *urls]) as server:
        assert limits_pings(plain, None)
        assert not limits_pings(shared, certificates)
        assert not limits_pings(metrics, certificates)
        if kind == "kvorum":  # stock's limits them too, but exits unless it can dial itself
            own = [flag for flag in tls if "client-cert-auth" not in flag]
            with start_proxy("grpc-proxy", f"--endpoints={server.target}", *own) as proxy:
                assert limits_pings(proxy.port, certificates)
    urls = [
        f"--listen-client-urls=https://127.0.0.1:{grpc_only}",
        f"--listen-client-http-urls=https://127.0.0.1:{http_only}",
    ]
    with start_server(kind, extra_flags=[*tls, *urls], wait=False) as server:
        server.wait_log("ready to serve client requests")
        assert limits_pings(grpc_only, certificates)
        assert not limits_pings(http_only, certificates)
