"""A name server on loopback that knows the records a test gives it, and a silent address."""

import socket
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import dns.flags
import dns.message
import dns.rcode
import dns.rdatatype
import dns.reversename
import dns.rrset
import pytest

from kvorum.network import resolving
from kvorum.runtime import threads
from tests.support.waiting import TIMEOUT_S, wait_until

Record = tuple[int, int, int, str]
"""Priority, weight, port, target."""


class NameServer:
    """Names have no dot at the end.

    Attributes:
        records: The texts of the records, by name and type.
        silent: The names whose queries get no answer.
        asked: The name of each query so far.
    """

    def __init__(self) -> None:
        self.records: dict[str, dict[str, Sequence[str]]] = {}
        self.silent: set[str] = set()
        self.asked: list[str] = []

    def add(self, name: str, kind: str, *texts: str) -> None:
        self.records.setdefault(name, {})[kind] = texts

    @contextmanager
    def serving(self, host: str = "127.0.0.1", port: int = 0) -> Iterator[int]:
        """Yield the port."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
            server.bind((host, port))
            thread = threading.Thread(target=self._serve, args=(server,))
            thread.start()
            try:
                yield server.getsockname()[1]
            finally:
                server.sendto(b"stop", server.getsockname())
                thread.join()

    def _serve(self, server: socket.socket) -> None:
        while (received := server.recvfrom(4096))[0] != b"stop":
            response = dns.message.make_response(dns.message.from_wire(received[0]))
            response.flags |= dns.flags.AA | dns.flags.RA
            (question,) = response.question
            name = question.name.to_text(omit_final_dot=True)
            kind = dns.rdatatype.to_text(question.rdtype)
            self.asked.append(name)
            if name not in self.records:
                response.set_rcode(dns.rcode.NXDOMAIN)
            elif texts := self.records[name].get(kind):
                response.answer.append(dns.rrset.from_text(question.name, 60, "IN", kind, *texts))
            if name not in self.silent:
                server.sendto(response.to_wire(want_shuffle=False), received[1])


class Zone(NameServer):
    """The name server and the configuration files of this process: see the fixture `zone`.

    The C library cannot be pointed at another port, so `getaddrinfo` reads the records directly.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.hosts = directory / "hosts"
        self.nsswitch_conf = directory / "nsswitch.conf"
        self.resolv_conf = directory / "resolv.conf"
        self.resolv_conf.write_text("nameserver 127.0.0.1\noptions timeout:1\n")
        self.silence_ends = threading.Event()

    @contextmanager
    def installed(self) -> Iterator[None]:
        real = socket.getaddrinfo

        def getaddrinfo(host: Any, port: Any, *arguments: Any, **keywords: Any) -> list[Any]:
            try:
                return real(host, port, 0, socket.SOCK_STREAM, 0, socket.AI_NUMERICHOST)
            except socket.gaierror:
                if socket.AI_NUMERICHOST in arguments[3:]:
                    raise
            name = host.decode() if isinstance(host, bytes) else host
            self.asked.append(name)
            if name in self.silent:
                self.silence_ends.wait(2 * TIMEOUT_S)
            records = self.records.get(name, {})
            if addresses := [*records.get("AAAA", ()), *records.get("A", ())]:
                return [getaddrinfo(address, port)[0] for address in addresses]
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

        with self.serving() as port, pytest.MonkeyPatch.context() as patch:
            patch.setattr(socket, "getaddrinfo", getaddrinfo)
            patch.setattr(resolving, "DNS_PORT", port)
            patch.setattr(resolving, "HOSTS", self.hosts)
            patch.setattr(resolving, "NSSWITCH_CONF", self.nsswitch_conf)
            patch.setattr(resolving, "RESOLV_CONF", self.resolv_conf)
            earlier = set(threads._running)
            try:
                yield
            finally:  # or the next test would share these lookups
                self.silent.clear()
                self.silence_ends.set()
                wait_until(lambda: set(threads._running) <= earlier)


def reverse_name(address: str) -> str:
    return dns.reversename.from_address(address).to_text(omit_final_dot=True)


@contextmanager
def name_server(records: Mapping[str, Sequence[Record]]) -> Iterator[str]:
    """`address:port` of a server for SRV records by name."""
    server = NameServer()
    for name, targets in records.items():
        server.add(name, "SRV", *("{} {} {} {}.".format(*target) for target in targets))
    with server.serving() as port:
        yield f"127.0.0.1:{port}"


@contextmanager
def black_hole(host: str, port: int) -> Iterator[None]:
    """Drop the SYNs to an address, like a firewall: its listener's backlog is full."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with (
        socket.create_server((host, port), family=family, backlog=0),
        socket.create_connection((host, port)),
    ):
        yield
