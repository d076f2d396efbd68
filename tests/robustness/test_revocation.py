"""Running members and proxies enforce what `kvorum pki revoke` has done."""

import operator
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, chdir, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from threading import Event

import pytest

from kvorum import Etcd
from kvorum.cli.kvorum.program import run
from kvorum.errors import UnavailableError
from kvorum.files.durable import replace_file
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
PATIENT = "--election-timeout=5000"
"""A busy machine must not cause an election."""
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


@pytest.mark.extended
@pytest.mark.parametrize("order", ["revoke, replace", "replace, revoke"])
def test_key_change_of_all_members_loses_no_write_and_no_leader(tmp_path: Path, order: str) -> None:
    made, pki = Certificates(tmp_path), tmp_path / "ca"
    names, crl = ("m0", "m1", "m2"), made.crl()
    hosts = [f"{name}=127.0.0.1" for name in names]
    pairs = [Pair(tmp_path / f"{name}.crt", tmp_path / f"{name}.key") for name in names]

    def run_pki(*words: object) -> None:
        assert run(["pki", *map(str, words), f"--dir={pki}"]) == 0

    def replace_pairs() -> None:
        run_pki("issue", "server", *hosts, "--overwrite")
        for path in (path for pair in pairs for path in pair):
            replace_file(path, (pki / path.name).read_bytes(), mode=0o600)

    replace_pairs()
    old = shutil.copytree(pki, tmp_path / "old")
    with closing(Cluster(tmp_path, [])) as cluster, ThreadPoolExecutor(len(names)) as pool:
        for pair in pairs:
            flags = [*made.flags(pair, "peer-"), f"--peer-crl-file={crl}"]
            cluster.add_server("kvorum", flags=[*flags, PATIENT], peer_scheme="https")
        cluster.start()
        cluster.wait_healthy()
        term, is_over = cluster.status(0).raftTerm, Event()
        written: list[list[str]] = [[] for _ in names]

        def write(index: int) -> None:
            with Etcd(cluster.endpoints[index]) as etcd:
                while not is_over.is_set():
                    with suppress(UnavailableError, TimeoutError):  # it was on a closed connection
                        etcd.put(key := f"{index}/{len(written[index])}", "")
                        written[index].append(key)

        def wait_for_writes() -> None:
            goals = [len(keys) + 50 for keys in written]
            wait_until(lambda: all(map(operator.ge, map(len, written), goals, strict=True)))

        writers = [pool.submit(write, index) for index in range(len(names))]
        try:
            wait_for_writes()
            if order == "revoke, replace":
                run_pki("revoke", *(pki / f"{name}.crt" for name in names))
                replace_pairs()
            else:
                replace_pairs()
                run_pki("revoke", *(old / f"{name}.crt" for name in names))
            replace_file(crl, (pki / "ca.crl").read_bytes())
            for member in cluster.members:
                member.wait_log(f'"files":["{crl}"]')
            # One end closes a connection, so the last member to load the list may have none left.
            logs = [member.log_text for member in cluster.members]
            wait_until(lambda: sum("of a revoked certificate" in log() for log in logs) >= 2)
            wait_for_writes()
        finally:
            is_over.set()
        for writer in writers:
            writer.result()
        stolen = tls_context(made.ca, Pair(old / "m0.crt", old / "m0.key"))
        for index, member in enumerate(cluster.members):
            with Etcd(cluster.endpoints[index]) as etcd:
                assert {key for keys in written for key in keys} <= set(etcd.get_prefix(""))
            assert cluster.status(index).raftTerm == term
            with Http1(member.peer_port, stolen) as connection:
                assert not responds(connection)


@dataclass
class Issued:
    """A pair in the hands of its holder, who has connected with it."""

    pair: Pair
    name: tuple[str, str]
    """The file name, and the node if nodes share that."""
    ca: int
    key: bytes
    connection: Http1
    is_revoked: bool = False


class Model:
    """A member trusts `pki/ca.crt` and a copy of `pki/ca.crl`. Its own pair has another CA."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack, self.own = stack, Certificates(Path("own").absolute())
        assert run(["pki", "init"]) == 0
        pki, self.deployed = Path("pki").absolute(), Path("deployed.crl").absolute()
        self.crls: list[bytes] = []
        self.deploy_crl()
        flags = [*self.own.flags(self.own.pair("m1", usage=Usage.SERVER))]
        flags += [f"--trusted-ca-file={pki}/ca.crt", f"--client-crl-file={self.deployed}"]
        self.server = stack.enter_context(start_server(extra_flags=flags, client_schemes=BOTH))
        self.issued: list[Issued] = []
        self.files: dict[Path, Issued] = {}
        self.rotation_steps, self.node = 0, ""

    def deploy_crl(self) -> None:
        self.crls.append(Path("pki/ca.crl").read_bytes())
        replace_file(self.deployed, self.crls[-1])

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
        if Path("pki/ca.crl").exists():
            self.deploy_crl()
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
            ca = (self.rotation_steps + 1) // 3
            self.issued.append(Issued(pair, name, ca, pair.key.read_bytes(), connection))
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
        unnamed = [one for file, one in self.files.items() if file != path]
        is_in_use = any(one.key == chosen.key and self.is_accepted(one) for one in unnamed)
        succeeds = self.is_trusted(chosen) and not is_in_use
        self.pki("revoke", path, succeeds=succeeds)
        earlier = self.issued[: self.issued.index(chosen)]
        for one in self.issued if succeeds else ():
            one.is_revoked |= one.key == chosen.key or (one.name == chosen.name and one in earlier)

    def lose_crl(self, random: Random) -> None:
        Path("pki/ca.crl").unlink(missing_ok=True)
        if random.random() < 0.5:
            Path("pki/ca.crl").write_bytes(random.choice(self.crls))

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


@pytest.mark.extended
@rounds(1, 5)
def test_pair_is_accepted_unless_a_revocation_covers_it_or_its_ca_was_removed(
    tmp_path: Path, count: int
) -> None:
    for seed in seeds(count):
        random = Random(seed)
        (folder := tmp_path / str(seed)).mkdir()
        with chdir(folder), ExitStack() as stack:
            model = Model(stack)
            model.issue(random)
            actions = [model.issue, model.renew, model.revoke, model.rotate, model.lose_crl]
            for action in random.choices(actions, (3, 3, 3, 2, 2), k=STEPS):
                action(random)
                model.check_new_connections()
            model.check_open_connections()
