"""An API server keeps its connections through every change of certificates but its revocation."""

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvorum.cli.kvorum.program import run
from tests.support.bare_clients import Http1, tls_context
from tests.support.certificates import Pair
from tests.support.kubernetes.control_plane import ControlPlane, wait_for_kubernetes
from tests.support.servers import start_server

CLOSING = "closing the connections of a revoked certificate"
CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"
ESTABLISHED = "01"


def client_ports(port: int) -> set[str]:
    """Return the remote ends of the established connections to `port`."""
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines()[1:])
    return {row[2] for row in rows if row[1].endswith(f":{port:04X}") and row[3] == ESTABLISHED}


@pytest.mark.extended
def test_api_server_loses_connections_only_to_its_own_revocation(tmp_path: Path) -> None:
    pki, crl = tmp_path / "pki", tmp_path / "deployed.crl"

    def command(*words: object) -> None:
        assert run(["pki", *map(str, words), f"--dir={pki}"]) == 0

    def pair(name: str) -> Pair:
        return Pair(pki / f"{name}.crt", pki / f"{name}.key")

    for words in ("init", "issue server m1", "issue apiserver"):
        command(*words.split())
    (pki / "ca.crl").copy(crl)
    member, client, ca = pair("m1"), pair("apiserver-etcd-client"), pki / "ca.crt"
    flags = [f"--cert-file={member.cert}", f"--key-file={member.key}", f"--trusted-ca-file={ca}"]
    flags += ["--client-cert-auth", f"--client-crl-file={crl}"]
    with ExitStack() as stack:
        server = stack.enter_context(
            start_server(extra_flags=flags, client_schemes=("http", "https"))
        )
        files = f"--etcd-cafile={ca}", f"--etcd-certfile={client.cert}"
        plane = ControlPlane(
            tmp_path,
            [f"--etcd-servers={server.secure_url}", *files, f"--etcd-keyfile={client.key}"],
        )
        stack.callback(plane.stop)
        plane.start_api_server()
        watch = stack.enter_context(plane.open("GET", f"{CONFIG_MAPS}?watch=1&labelSelector=test"))

        def write_and_watch(name: str) -> None:
            plane.request("POST", CONFIG_MAPS, {"metadata": {"name": name, "labels": {"test": ""}}})
            assert json.loads(watch.readline())["object"]["metadata"]["name"] == name

        def revoke_somebody_else() -> None:
            """Once that connection has ended, the member has acted on the files as they are."""
            command("issue", "client", "laptop", "--overwrite")
            with Http1(server.client_port, tls_context(ca, pair("laptop"))) as laptop:
                laptop.request("GET /version")
                assert laptop.response()[0] == 200
                command("revoke", pki / "laptop.crt")
                (pki / "ca.crl").copy(tmp_path / "new").replace(crl)
                assert laptop.input.read() == b""

        # The safe order, with no restart.
        write_and_watch("first")
        before = client_ports(server.client_port)
        command("revoke", client.cert)
        command("issue", "apiserver", "--overwrite")
        revoke_somebody_else()
        wait_for_kubernetes(lambda: not before & client_ports(server.client_port), "still open")
        write_and_watch("second")
        wait_for_kubernetes(
            lambda: len(client_ports(server.client_port)) >= len(before), "it has not reconnected"
        )

        before, closings = client_ports(server.client_port), server.log_text().count(CLOSING)
        assert len(before) > 10
        steps = ("renew", "rotate-ca trust", "rotate-ca renew", "rotate-ca finish")
        for number, words in enumerate(steps, 1):
            command(*words.split())
            revoke_somebody_else()
            write_and_watch(words.replace(" ", "-"))
            assert before <= client_ports(server.client_port), words
            assert server.log_text().count(CLOSING) == closings + number
