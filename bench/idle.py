"""CPU time of three idle members with mTLS: `python -m bench.idle`.

Members probe each other every 4 s, so choose a multiple of that for `--seconds`. Kvorum's probes
dial anew once a minute, which a shorter run leaves out.
"""

import argparse
import time
from pathlib import Path

from tests.support.certificates import Certificates

from bench.arguments import between, run
from bench.members import ALL, cpu_us, three_members
from bench.results import Figures
from bench.rounds import compare

SETTLE_S = 5
"""By then the first probes have dialed, and the cluster version is decided."""


def measure(
    program: Path, command: str, certs: Certificates, chosen: argparse.Namespace
) -> Figures:
    with three_members(command, certs, round_trip_ms=0) as members:
        time.sleep(SETTLE_S)
        before = sum(cpu_us(server)[ALL] for server in members.servers)
        time.sleep(chosen.seconds)
        spent_us = sum(cpu_us(server)[ALL] for server in members.servers) - before
    return {"idle cluster with mTLS: CPU, ms per second": spent_us / 1000 / chosen.seconds}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.idle", description=__doc__)
    parser.add_argument(
        "servers", nargs="*", metavar="NAME[=COMMAND]", default=["stock 3.6", "pure"]
    )
    parser.add_argument("--seconds", type=between(0.5, 600.0), default=60, help="of each round")
    compare(parser, measure)


if __name__ == "__main__":
    run(main)
