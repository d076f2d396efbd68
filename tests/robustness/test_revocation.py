"""Running members and proxies enforce what `kvorum pki revoke` has done."""

import shutil
from contextlib import ExitStack, chdir
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest

from kvorum.cli.kvorum.program import run
from kvorum.tls.authority import Usage
from tests.support.bare_clients import Http1, Http2, request_of, tls_context
from tests.support.certificates import Certificates, Pair
from tests.support.cluster import Cluster
from tests.support.proxy_processes import start_proxy
from tests.support.rounds import rounds
from tests.support.seeds import seeds
from tests.support.servers import free_port, start_server
from tests.support.waiting import wait_until

BOTH = ("http", "https")
NODES = ("kubeadm n1", "kubeadm n2")
STEPS = 30
ROTATION = ("trust", "renew", "finish")


def responds(connection: Http1, path: str = "/version") -> bool:
    try:
        connection.request(f"GET {path}")
        return connection.response()[0] == 200
    except OSError:
        return False


def test_revocation_ends_idle_connections_on_every_port(tmp_path: Path) -> None:
    made, metrics = Certificates(tmp_path), free_port()
    leaked, crl = made.pair("leaked"), made.crl()
    flags = [*made.flags(made.peer), *made.flags(made.peer, "peer-")]
    flags += [f"--client-crl-file={crl}", f"--peer-crl-file={crl}"]
    flags.append(f"--listen-metrics-urls=https://127.0.0.1:{metrics}")
    with ExitStack() as stack:
        enter = stack.enter_context
        server = enter(start_server(extra_flags=flags, client_schemes=BOTH, peer_scheme="https"))
        own = [*made.flags(made.peer)[:3], f"--client-crl-file={crl}"]
        proxy = enter(start_proxy("grpc-proxy", f"--endpoints={server.target}", *own))
        revoked, others, watches = [], [], []
        for pair, connections in ((leaked, revoked), (made.peer, others)):
            tls = tls_context(made.ca, pair)
            for port, path in (
                (server.client_port, "/version"),
                (server.peer_port, "/version"),
                (metrics, "/health"),
                (proxy.port, "/health"),
            ):
                connections.append((enter(Http1(port, tls)), path))
                assert responds(*connections[-1])
        for port in (server.client_port, proxy.port):
            watches.append(client := enter(Http2(port, tls_context(made.ca, leaked))))
            request = request_of("Watch.Watch", create_request={"key": b"secret"})
            client.wait(client.start("Watch.Watch", request), for_end=False)

        made.crl(leaked)
        for connection in (*watches, *(connection for connection, _ in revoked)):
            connection.input.read()  # until the end; it sends nothing, and nothing else connects
        assert all(responds(*other) for other in others)
        assert "closing the connections of a revoked certificate" in server.log_text()


@pytest.mark.extended
def test_member_drops_a_revoked_peer_until_that_has_a_new_pair(tmp_path: Path) -> None:
    made = Certificates(tmp_path)
    pairs, crl = [made.pair("m0"), made.pair("m1")], made.crl()
    cluster = Cluster(tmp_path, [])
    try:
        for pair, more in zip(pairs, ([f"--peer-crl-file={crl}"], []), strict=True):
            flags = [*made.flags(pair, "peer-"), *more]
            cluster.add_server("kvorum", flags=flags, peer_scheme="https")
        cluster.start()
        cluster.wait_healthy()
        made.crl(pairs[1])
        closing = "connections of a revoked certificate"  # once accepted, and once dialed
        wait_until(lambda: cluster.members[0].log_text().count(closing) == 2)
        for member in cluster.members:
            wait_until(lambda member=member: not member.metric("etcd_server_has_leader"))
        made.pair("m1")
        cluster.wait_healthy()
    finally:
        cluster.close()


@dataclass
class Issued:
    """A pair in the hands of its holder, who has connected with it."""

    pair: Pair
    name: tuple[str, str]
    """The file name, and the node if nodes share that."""
    ca: int
    connection: Http1
    is_revoked: bool = False


class Model:
    """A member trusts `pki/ca.crt` and loads `pki/ca.crl`. Its own pair has another CA."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack, self.own = stack, Certificates(Path("own").absolute())
        assert run(["pki", "init"]) == 0
        pki = Path("pki").absolute()
        flags = [*self.own.flags(self.own.pair("m1", usage=Usage.SERVER))]
        flags += [f"--trusted-ca-file={pki}/ca.crt", f"--client-crl-file={pki}/ca.crl"]
        self.server = stack.enter_context(start_server(extra_flags=flags, client_schemes=BOTH))
        self.issued: list[Issued] = []
        self.files: dict[Path, Issued] = {}
        self.rotation_steps, self.node = 0, ""

    def is_trusted(self, one: Issued) -> bool:
        return one.ca >= self.rotation_steps // 3

    def is_accepted(self, one: Issued) -> bool:
        return self.is_trusted(one) and not one.is_revoked

    def connect(self, pair: Pair) -> Http1:
        return Http1(self.server.client_port, tls_context(self.own.ca, pair))

    def pki(self, *words: object, succeeds: bool = True) -> None:
        """Run a command, and hand out each pair that it has written."""
        print("$ kvorum pki", *words)
        assert run(["pki", *map(str, words)]) == (0 if succeeds else 1)
        for path in sorted({*Path().glob("*.crt"), *Path("pki").glob("*.crt")}):
            known = self.files.get(path)
            if path.stem == "ca" or (known and known.pair.cert.read_bytes() == path.read_bytes()):
                continue
            (home := Path(f"holder{len(self.issued)}")).mkdir()
            pair = Pair(home / "tls.crt", home / "tls.key")
            shutil.copy(path, pair.cert)
            shutil.copy(path.with_suffix(".key"), pair.key)
            name = path.name, self.node if len(path.stem) > 1 else ""
            connection = self.stack.enter_context(self.connect(pair))
            assert responds(connection)
            self.issued.append(Issued(pair, name, (self.rotation_steps + 1) // 3, connection))
            self.files[path] = self.issued[-1]

    def issue(self, random: Random) -> None:
        kind, name = random.choice(["client a", "server b", "proxy c", "proxy d", *NODES]).split()
        self.node = name if kind == "kubeadm" else self.node
        self.pki("issue", kind, name, "--overwrite")

    def renew(self, random: Random) -> None:
        path = random.choice(sorted(self.files))
        flags = random.choice([[], ["--new-key"]])
        self.pki("renew", path, *flags, succeeds=self.is_accepted(self.files[path]))

    def revoke(self, random: Random) -> None:
        copies = [(one.pair.cert, one) for one in self.issued]
        path, chosen = random.choice(random.choice([copies, list(self.files.items())]))
        self.pki("revoke", path, succeeds=self.is_trusted(chosen))
        for one in self.issued:
            one.is_revoked |= one.name == chosen.name and self.is_trusted(chosen)

    def rotate(self, _: Random) -> None:
        self.rotation_steps += 1
        self.pki("rotate-ca", ROTATION[(self.rotation_steps - 1) % 3])

    def check_new_connections(self) -> None:
        for one in self.issued:
            with self.connect(one.pair) as connection:
                assert responds(connection) == self.is_accepted(one), one

    def check_open_connections(self) -> None:
        assert not [one for one in self.issued if one.is_revoked and one.connection.input.read()]
        assert not [one for one in self.issued if not (one.is_revoked or responds(one.connection))]


@rounds(1, 5)
def test_pair_is_accepted_unless_its_name_was_revoked_or_its_ca_removed(
    tmp_path: Path, count: int
) -> None:
    for seed in seeds(count):
        random = Random(seed)
        (folder := tmp_path / str(seed)).mkdir()
        with chdir(folder), ExitStack() as stack:
            model = Model(stack)
            model.issue(random)
            actions = [model.issue, model.renew, model.revoke, model.rotate]
            for action in random.choices(actions, (3, 3, 2, 2), k=STEPS):
                action(random)
                model.check_new_connections()
            model.check_open_connections()
