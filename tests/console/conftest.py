"""One member of each kind for all tests here, with TLS and RBAC."""

import json
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from kvorum import Etcd
from kvorum.client import Client, TlsOptions, op_put
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.ranges import prefix_range
from tests.support.certificates import Certificates
from tests.support.console.running import Console, start_console
from tests.support.ops_cli import kvorum
from tests.support.params import extended
from tests.support.servers import start_server
from tests.support.stock import require_stock

MARKUP = "<b>bold</b><script>alert(1)</script>"
SECRET_KEY, PASSWORD = "/registry/secrets/shop/db", "aHVudGVyMg=="
SECRET = {"apiVersion": "v1", "kind": "Secret", "metadata": {}, "data": {"password": PASSWORD}}
KEYS = {
    "/team/a/config": '{"replicas": 3, "debug": false}',
    "/team/a/jobs/1": "needle",
    "/team/b/config": "not for alice",
    "/registry/pods/shop/web": json.dumps({"kind": "Pod", "metadata": {"name": "w" * 900}}),
    SECRET_KEY: json.dumps(SECRET),
}


@dataclass(frozen=True)
class Site:
    """A member, with a console for root that may write, and a read-only one for alice.

    Alice may read and write /team/a/. The store's backups have a gap at the revision `gap`.
    """

    etcd: Etcd[bytes]
    root: Console
    alice: Console
    certificates: Certificates
    flags: list[str]
    """The endpoint and its CA."""
    gap: int


def put_many(site: Site, keys: list[bytes]) -> None:
    for at in range(0, len(keys), 100):
        puts = [op_put(key, b"v") for key in keys[at : at + 100]]
        site.etcd.call(lambda client: client.kv.txn().then(*puts).commit())  # noqa: B023


async def _enable_rbac(client: Client) -> None:
    for name in ("root", "alice"):
        await client.auth.user_add(name, "password")
        await client.auth.role_add(name)
        await client.auth.user_grant_role(name, name)
    keys = prefix_range(b"/team/a/")
    await client.auth.role_grant_permission("alice", Permission.READWRITE, *keys)
    await client.auth.enable()


def _back_up_with_gap(etcd: Etcd[bytes], flags: list[str]) -> int:
    def back_up() -> None:
        done = kvorum("backup", "--once", *flags)
        assert done.returncode == 0, done.stderr

    back_up()
    revisions = [
        etcd.call(lambda client: client.kv.put(b"/compacted", b"%d" % n)).header.revision  # noqa: B023
        for n in range(3)
    ]
    etcd.call(lambda client: client.kv.compact(revisions[-1], physical=True))
    etcd.put("/compacted", "after")
    back_up()
    return revisions[0]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "site" in metafunc.fixturenames:
        kinds = [extended("stock"), "kvorum"]
        if "tab" not in metafunc.fixturenames:
            kinds.append(extended("stock3.5.1"))
        metafunc.parametrize("site", kinds, indirect=True)


@pytest.fixture(scope="package")
def site(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Site]:
    version = {"stock": "3.6", "stock3.5.1": "3.5.1"}.get(request.param)
    kind = str(require_stock(version).etcd) if version else "kvorum"
    certificates, store = (
        Certificates(tmp_path_factory.mktemp("pki")),
        tmp_path_factory.mktemp("store"),
    )
    (cert, key), root = certificates.server, certificates.pair("root")
    server_flags = [f"--cert-file={cert}", f"--key-file={key}", "--bcrypt-cost=4"]
    server_flags += [f"--trusted-ca-file={certificates.ca}", "--client-cert-auth"]
    with ExitStack() as stack:
        server = stack.enter_context(
            start_server(
                kind, name=MARKUP, extra_flags=server_flags, client_schemes=("http", "https")
            )
        )
        tls = TlsOptions(
            ca_file=str(certificates.ca), cert_file=str(root.cert), key_file=str(root.key)
        )
        etcd = stack.enter_context(Etcd([server.secure_url], encoding=None, tls=tls, timeout_s=60))
        for name, value in KEYS.items():
            etcd.put(name, value)
        etcd.call(_enable_rbac)
        flags = [f"--endpoints={server.secure_url}", f"--cacert={certificates.ca}"]
        flags.append("--command-timeout=60s")
        as_root = [*flags, f"--cert={root.cert}", f"--key={root.key}", f"--store={store}"]
        gap = _back_up_with_gap(etcd, as_root)
        alice = certificates.pair("alice")
        yield Site(
            etcd,
            stack.enter_context(start_console(*as_root, "--allow-writes")),
            stack.enter_context(
                start_console(*flags, f"--cert={alice.cert}", f"--key={alice.key}")
            ),
            certificates,
            flags,
            gap,
        )
