"""Kvorum and stock 3.6 give the same verdict on generated certificate chains.

One seed is a batch of chains, whose CAs stand in one file. Each chain is presented to a member as a
client certificate, and by a listener that the member takes for another member.
"""

import json
import socket
import ssl
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

import pytest

from kvorum.config.config import Config
from kvorum.embed.resources import find_start_error
from tests.support import chains
from tests.support.params import extended
from tests.support.seeds import seeds
from tests.support.servers import Server, free_port, server_command
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

WAIT_S = 60.0
IDLE_S = 15.0
CONNECTIONS_MAX = 10
"""This many that end without an alert or a request count as a rejection."""
ALLOWED_HOSTS = ("pod.store", "pod.store.", "db_1.store.test", "POD.store", "p*.store", "-a.store")
DOCUMENTED_REFUSALS = ("it has no subjectAltName",)
"""Of files with which stock works. See "Certificate errors" in docs/operate/troubleshooting.md."""


class Batch:
    """The chains of one seed, and the files of the members that judge them."""

    def __init__(self, seed: int, count: int, folder: Path) -> None:
        self.rng = rng = Random(seed)
        self.folder = folder
        self.cases = [chains.random_case(rng, f"case {n}") for n in range(count)]
        ca = chains.authority("members", serial=rng.randrange(2))
        own = chains.member(rng.choice(list(chains.KEYS)[:-1]), serial=rng.randrange(2))
        trusted = [ca.signed_by(ca), *(cert for case in self.cases for cert in case.trusted)]
        self.cas = self.write("cas.pem", chains.certs_pem(trusted, rng))
        self.cert = self.write("own.crt", chains.certs_pem([own.signed_by(ca)], rng))
        self.key = self.write("own.key", chains.key_pem(own.key, rng))
        self.pairs = [
            self.write(f"{n}.pem", chains.certs_pem(case.chain) + chains.key_pem(case.key))
            for n, case in enumerate(self.cases)
        ]
        self.hosts = [rng.choice(("127.0.0.1", "localhost")) for _ in self.cases]
        self.allowed_host = rng.choice(ALLOWED_HOSTS) if seed % 3 == 0 else ""
        self.client_versions = [rng.choice(("TLSv1_2", "TLSv1_3")) for _ in self.cases]

    def write(self, name: str, text: str) -> str:
        (self.folder / name).write_bytes(text.encode())
        return str(self.folder / name)

    def context(self, number: int, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
        context.load_cert_chain(self.pairs[number])
        return context

    @contextmanager
    def member(self, command: list[str], prefix: str, *flags: str) -> Iterator[Server]:
        port = free_port()
        files = {"cert-file": self.cert, "key-file": self.key, "trusted-ca-file": self.cas}
        server = Server(
            command=command,
            name="judge",
            data_dir=self.folder / f"data-{port}",
            log_path=self.folder / f"log-{port}",
            client_port=port,
            peer_port=free_port(),
            client_schemes=("http",) if prefix else ("https",),
            extra_flags=[f"--{prefix}{flag}={path}" for flag, path in files.items()],
        )
        server.extra_flags += [flag.replace("{peer}", server.peer_url) for flag in flags]
        server.start()
        try:
            yield server
        finally:
            server.kill9()
        if command == server_command():  # stock's HTTP server writes plain lines
            for line in server.log_text().split("\n")[:-1]:
                json.loads(line)


def verdicts_on_clients(batch: Batch, command: list[str]) -> list[bool]:
    def is_served(number: int) -> bool:
        context = batch.context(number, ssl.PROTOCOL_TLS_CLIENT)
        context.maximum_version = ssl.TLSVersion[batch.client_versions[number]]
        with socket.create_connection((server.host, server.client_port), WAIT_S) as plain:
            try:
                with context.wrap_socket(plain) as secured:
                    secured.sendall(b"GET /version HTTP/1.0\r\n\r\n")
                    return b" 200 " in secured.recv(100)
            except ssl.SSLError, ConnectionError:
                return False

    def is_ready() -> bool:
        assert server.returncode is None, server.log_text()
        return "serving client traffic securely" in server.log_text()

    flags = [f"--client-cert-allowed-hostname={batch.allowed_host}"] * bool(batch.allowed_host)
    with batch.member(
        command, "", "--heartbeat-interval=10", "--election-timeout=100", *flags
    ) as server:
        wait_until(is_ready, "the member serves")
        return [is_served(number) for number in range(len(batch.cases))]


def verdicts_on_peers(batch: Batch, command: list[str]) -> list[bool]:
    def gets_request(number: int) -> bool:
        context = batch.context(number, ssl.PROTOCOL_TLS_SERVER)
        context.num_tickets = 0
        # A starting member cancels its first queries after 2 s, which on a loaded machine is in
        # mid-handshake. That is no verdict, unlike an alert: wait until the member redials. Stock
        # may also finish that handshake, and keep the connection idle.
        timeouts = 0
        with listeners[number] as listener:
            for _ in range(CONNECTIONS_MAX):
                with listener.accept()[0] as plain:
                    plain.settimeout(IDLE_S)
                    try:
                        with context.wrap_socket(plain, server_side=True) as secured:
                            if request := secured.recv(100):
                                return request.startswith(b"GET ")
                    except TimeoutError:
                        timeouts += 1
                    except ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionError:
                        continue
                    except ssl.SSLError:
                        return False
        assert timeouts < CONNECTIONS_MAX, f"no verdict on {batch.pairs[number]}"
        return False

    with ExitStack() as stack:
        ports = [free_port() for _ in batch.cases]
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", p))) for p in ports]
        for listener in listeners:
            listener.settimeout(WAIT_S)
        urls = (f"m{p}=https://{host}:{p}" for host, p in zip(batch.hosts, ports, strict=True))
        cluster = f"--initial-cluster=judge={{peer}},{','.join(urls)}"
        pool = stack.enter_context(ThreadPoolExecutor(len(ports)))
        stack.enter_context(batch.member(command, "peer-", cluster))
        return list(pool.map(gets_request, range(len(ports))))


def startup_refusal(batch: Batch, number: int) -> str:
    """Return what `migrate` says to the chain as a member's own, in a randomly formatted file."""
    case = batch.cases[number]
    pair = batch.write("pair", chains.certs_pem(case.chain, batch.rng) + chains.key_pem(case.key))
    cas = batch.write("cas", chains.certs_pem(case.trusted, batch.rng))
    urls = ("https://127.0.0.1:2380",)
    files = {"peer_cert_file": pair, "peer_key_file": pair, "peer_trusted_ca_file": cas}
    return find_start_error(
        Config(listen_peer_urls=urls, initial_advertise_peer_urls=urls, **files), peer_urls=urls
    )


@pytest.mark.filterwarnings("error::UserWarning")
@pytest.mark.parametrize("chains_per_seed", [25, extended(60)])
def test_generated_chains_get_stocks_verdict(chains_per_seed: int, tmp_path: Path) -> None:
    stock, kvorum = [str(require_stock("3.6").etcd)], server_command()
    counts: Counter[str] = Counter()
    for seed in seeds(3):
        (folder := tmp_path / str(seed)).mkdir()
        batch, accepted, differences = Batch(seed, chains_per_seed, folder), set(), []
        for role, verdicts in (("client", verdicts_on_clients), ("peer", verdicts_on_peers)):
            pairs = zip(verdicts(batch, stock), verdicts(batch, kvorum), strict=True)
            for number, (wanted, got) in enumerate(pairs):
                counts[f"{role} {'accepted' if wanted else 'rejected'}"] += 1
                accepted |= {number} if wanted else set()
                if wanted != got:
                    differences.append(f"{role} {batch.pairs[number]}: stock accepts: {wanted}")
        for number in sorted(accepted):
            refusal = startup_refusal(batch, number)
            reason = next((text for text in DOCUMENTED_REFUSALS if text in refusal), "")
            counts[f"startup: {reason or 'accepted'}"] += 1
            if refusal and not reason:
                differences.append(f"startup {batch.pairs[number]}: {refusal}")
        assert not differences, "\n".join(differences)
    print(dict(counts))
    roles = [count for name, count in counts.items() if not name.startswith("startup")]
    assert len(roles) == 4
    assert min(roles) > sum(roles) / 10  # neither verdict is rare
