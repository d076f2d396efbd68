"""The common name of a client's certificate as its user, beside stock."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

import grpc
import pytest

from kvorum.client import Client, TlsOptions
from kvorum.errors import PermissionDeniedError
from kvorum.proto import rpc_pb2 as rpc
from kvorum.tls.authority import Usage
from tests.interop.test_auth_matrix import Answers, differences
from tests.support.certificates import Certificates, Pair
from tests.support.interop.auth_matrix import CALLERS, PASSWORD, Step, Target, steps
from tests.support.servers import Server, free_port, start_server
from tests.support.stock import require_stock_35, require_stock_36
from tests.support.waiting import wait_until

UNKNOWN = "unknown"
NAMES = {name: CALLERS.index(name) for name in ("nobody", "reader", "both")} | {UNKNOWN: 0, "": 1}
ODD_NAMES = ("ROOT", "root ", "root\0", "nobody\nroot", "root,O=x", '{"user":"root"}', "rööt")
GET = Step("", "/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"a1"), rpc.RangeResponse)
RANGE = '{"key": "YTE="}'
PASSED_OVER = "CommonName of client sending a request against gateway will be ignored"


class Certified(Target):
    """A client that shows a certificate."""

    def __init__(self, server: Server, certificates: Certificates, pair: Pair) -> None:
        files = (certificates.ca, pair.key, pair.cert)
        credentials = grpc.ssl_channel_credentials(*(path.read_bytes() for path in files))
        self.channel = grpc.secure_channel(server.target, credentials)


def pair_of(name: str, certificates: Certificates) -> Pair:
    return certificates.pair(f"as-{name}", common_name=name, usage=Usage.CLIENT, hosts=())


@contextmanager
def secured(
    kind: str, certificates: Certificates, *more: str, names_users: bool = True
) -> Iterator[tuple[Server, Certified]]:
    """A server that wants certificates of its clients, with the users of the matrix; and `root`."""
    port, pair = free_port(), certificates.server
    url = f"https://127.0.0.1:{port}"
    given = ["--bcrypt-cost=4", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    given += [*certificates.flags(pair), f"--client-cert-auth={str(names_users).lower()}"]
    with start_server(kind, extra_flags=[*given, *more], client_port=port, wait=False) as server:
        root = Certified(server, certificates, pair_of("root", certificates))
        wait_until(lambda: root.answer(GET) == "ok", "no answer")
        root.prepare()
        yield server, root
        root.close()


@cache
def answers(kind: str, certificates: Certificates, *flags: str) -> Answers:
    found: Answers = {}
    with secured(kind, certificates, *flags) as (server, root):
        for name, number in NAMES.items():
            client = Certified(server, certificates, pair_of(name, certificates))
            found |= {(step.name, name): client.answer(step) for step in steps(number)}
            client.close()
        for step in steps(CALLERS.index("root")):
            if step.name.startswith("Member"):
                # Stock 3.5.1 may drop a change of the members that directly follows another.
                root.token("reader")  # an entry of the log between them
            found[step.name, "root"] = root.answer(step)
    return found


def test_cert_auth_matches_stock_36(certificates: Certificates) -> None:
    ours = answers("kvorum", certificates)
    assert differences(ours, answers(str(require_stock_36().etcd), certificates)) == {}


@pytest.mark.extended
def test_cert_auth_matches_stock_35(certificates: Certificates) -> None:
    ours = answers("kvorum", certificates, "--emulated-version=3.5")
    assert differences(ours, answers(str(require_stock_35().etcd), certificates)) == {}


def test_cert_auth_yields_to_token_and_is_ignored_by_gateway(
    certificates: Certificates,
) -> None:
    """CVE-2018-16886: the gateway came with its own certificate, for everybody."""
    with secured("kvorum", certificates) as (server, root):
        hidden = Step("", GET.method, rpc.RangeRequest(key=b"b1"), GET.response)
        assert root.answer(hidden) == "ok"
        token = root.token("reader")
        assert "permission denied" in str(root.answer(hidden, token))
        assert "invalid auth token" in str(root.answer(hidden, "wrong"))
        of_gateway = (("grpcgateway-accept", "*/*"),)
        assert "user name is empty" in str(root.answer(hidden, metadata=of_gateway))
        # A name counts to its last byte.
        for number, name in enumerate(ODD_NAMES):
            pair = certificates.pair(f"odd-{number}", common_name=name, hosts=())
            client = Certified(server, certificates, pair)
            assert "permission denied" in str(client.answer(hidden)), name
            client.close()
        # Over HTTP it refuses who may believe to be the user of his certificate.
        context = ssl.create_default_context(cafile=str(certificates.ca))
        context.load_cert_chain(*pair_of("root", certificates))
        assert PASSED_OVER in server.request("/v3/kv/range", RANGE, tls=context).text
        assert "etcdserver" in server.request("/version", tls=context).text


async def test_client_with_a_certificate_logs_in_once_auth_is_enabled(certificates):
    """Its call without a token is denied, rather than told that the user name is empty."""
    pair = pair_of("", certificates)
    tls = TlsOptions(ca_file=str(certificates.ca), cert_file=str(pair.cert), key_file=str(pair.key))
    with secured("kvorum", certificates) as (server, root):
        root.auth("AuthDisable")
        async with Client([server.secure_url], tls=tls, user="reader", password=PASSWORD) as client:
            await client.kv.get(b"b1")
            root.auth("AuthEnable")
            assert (await client.kv.get(b"a1")).kvs
            with pytest.raises(PermissionDeniedError):
                await client.kv.get(b"b1")


def test_cert_names_no_user_without_client_cert_auth(
    certificates: Certificates,
) -> None:
    with secured("kvorum", certificates, names_users=False) as (server, root):
        assert "user name is empty" in str(root.answer(GET))
        assert root.answer(GET, root.token("reader")) == "ok"
        context = ssl.create_default_context(cafile=str(certificates.ca))
        context.load_cert_chain(*pair_of("root", certificates))
        assert "user name is empty" in server.request("/v3/kv/range", RANGE, tls=context).text
