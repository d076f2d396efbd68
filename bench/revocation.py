"""The longest stall of a member when its CRL changes under 10,000 connections.

    python -m bench.revocation [--connections 10000] [NAME[=COMMAND]...]

Each connection has a watch. They share one certificate, or have one each. The CRL first stays as it
is, then lists as many other certificates, and then theirs. Meanwhile a probe reads a key every
millisecond. Its longest read is the stall. On a busy machine, go by the CPU time that the member's
event loop has used during one read.
"""

import argparse
import tempfile
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from tests.support.bare_clients import Http2, request_of, tls_context
from tests.support.certificates import Certificates, Pair
from tests.support.servers import Server

from bench.arguments import between, commands_of, run
from bench.first_start import new_member, timed_start
from bench.results import Figures
from bench.role_change import WATCHERS, probe
from bench.rounds import add_round_flags, run_rounds
from kvorum.embed.open_files import raise_file_limit
from kvorum.files.durable import replace_file
from kvorum.tls.issuer import Signer
from kvorum.tls.pem import read_certs, read_key

PROBE_S = 10.0
"""The connections must have ended by then."""


def open_watches(
    server: Server, made: Certificates, signer: Signer, count: int, each: int, stack: ExitStack
) -> list[int]:
    """Open `each` watches with each of `count` certificates, and return their serial numbers."""
    template, serials = read_certs(made.client.cert)[0], []
    pair = Pair(made.folder / "watcher.crt", made.client.key)
    request = request_of("Watch.Watch", create_request={"key": b"a"})
    for _ in range(count):
        cert = signer.sign(template.subject, template.public_key(), [], timedelta(days=1))
        serials.append(cert.serial_number)
        pair.cert.write_bytes(cert.public_bytes(Encoding.PEM))
        tls = tls_context(made.ca, pair)
        for _ in range(each):
            client = stack.enter_context(Http2(server.client_port, tls))
            client.wait(client.start("Watch.Watch", request), for_end=False)
    return serials


def measure(command: str, count: int, each: int) -> Figures:
    with ExitStack() as stack:
        made = Certificates(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        signer = Signer(made.authority.cert, read_key(made.ca.with_name("ca.key")))
        server, crl = new_member(command, stack), made.crl()
        server.client_schemes = ("http", "https")
        server.extra_flags += [*made.flags(made.server), f"--client-crl-file={crl}"]
        server.extra_flags.append("--grpc-keepalive-interval=0")  # the watchers answer no ping
        timed_start(server)
        serials = open_watches(server, made, signer, count, each, stack)
        others = [x509.random_serial_number() for _ in serials]
        figures: Figures = {}
        for phase, listed in (("unchanged", []), ("others", others), ("theirs", others + serials)):
            if listed:
                dates = dict.fromkeys(listed, datetime.now(UTC))
                replace_file(crl, signer.sign_crl(dates).public_bytes(Encoding.DER))
            stall = probe(server, "", PROBE_S)
            figures |= {f"{phase}: {name}": value for name, value in stall.items()}
            figures[f"{phase}: watches ended"] = count * each - server.metric(WATCHERS)
    kind = "one certificate" if count == 1 else "one each"
    return {f"{kind}, {name}": value for name, value in figures.items()}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.revocation", description=__doc__)
    parser.add_argument("servers", nargs="*", metavar="NAME[=COMMAND]", default=["pure"])
    add_round_flags(parser, 3)
    parser.add_argument("--connections", type=between(2, 15_000), default=10_000)
    chosen = parser.parse_args()
    commands, count = commands_of(chosen.servers, parser), chosen.connections
    raise_file_limit()

    def measure_round(names: list[str]) -> dict[str, Figures]:
        return {
            name: measure(commands[name], 1, count) | measure(commands[name], count, 1)
            for name in names
        }

    run_rounds(commands, chosen, measure_round)


if __name__ == "__main__":
    run(main)
