"""Three members with mTLS under the load of three API servers: `python -m bench.production`.

In each round, every server gets a new cluster. The clusters stay up and take each load in short
turns, because a VM's speed drifts within seconds.
"""

import argparse
import json
import operator
import os
import statistics
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any, ClassVar, Self

from tests.support.certificates import Certificates

from bench.arguments import DELAY_MS, SERVERS, between, run
from bench.loadgen import LoadError, build, load, start_beside
from bench.members import ALL, LOOP, Members, cpu_us, starting
from bench.results import Figures
from bench.rounds import compare_together

CLIENTS = 96
FAILOVER = "failover: longest call, ms"
MEMORY, LONGEST = "resident memory, MiB", "longest request, ms"


@dataclass(frozen=True, slots=True)
class Load:
    SYNTAX: ClassVar = "CLIENTS for a closed loop, or CLIENTS@RATE in requests/s"

    clients: int
    rate: int = 0

    @classmethod
    def parse(cls, text: str) -> Self:
        return cls(*map(between(1, 100_000), text.split("@")))

    @classmethod
    def parse_all(cls, text: str) -> list[Self]:
        return list(map(cls.parse, text.split(",")))

    def __str__(self) -> str:
        name = f"{self.rate} requests/s" if self.rate else "saturated"
        return name if self.clients == CLIENTS else f"{name}, {self.clients} clients"


def send(members: Members, chosen: Load, seconds: float) -> dict[str, Any]:
    """Run the load, and return its report."""
    flags = members.client_flags | {"clients": chosen.clients, "rate": chosen.rate}
    report = load(build(), "kubernetes", members.targets, seconds=seconds, **flags)
    if missing := report["extra"]["events_missing"]:
        raise LoadError(f"{missing:.0f} watch events were not delivered")
    return report


def turn(members: Members, chosen: Load, seconds: float) -> Figures:
    before, times_before = list(map(cpu_us, members.servers)), os.times()
    report = send(members, chosen, seconds)
    spent = list(map(Counter.__sub__, map(cpu_us, members.servers), before, strict=True))
    # The load generator is the only child process that has exited meanwhile.
    _, _, user_s, system_s, elapsed_s = map(operator.sub, os.times(), times_before, strict=True)
    requests, extra, leader = report["requests"], report["extra"], members.leader()
    total_us = sum(own[ALL] for own in spent)
    figures = {
        "requests/s": float(report["per_second"]),
        "CPU per request, µs": total_us / requests,
        "CPU of the leader, µs": spent[leader][ALL] / requests,
        "cores that the members take": total_us / 1e6 / elapsed_s,
        "cores that the load generator takes": (user_s + system_s) / elapsed_s,
        MEMORY: statistics.mean(server.memory_bytes() for server in members.servers) / 2**20,
    }
    if LOOP in spent[leader]:
        figures["CPU of the leader's event loop, µs"] = spent[leader][LOOP] / requests
    for name in ("write_p50", "write_p99", "read_p50", "read_p99", "event_p99"):
        figures[f"{name.replace('_', ' ')}, ms"] = extra[f"{name}_ms"]
    # With a few clients, some members have none.
    for quantile in ("p50", "p99") if "write_at_2_p50_ms" in extra else ():
        at_member = [extra[f"write_at_{index}_{quantile}_ms"] for index in range(3)]
        figures[f"write {quantile} at the leader, ms"] = at_member.pop(leader)
        figures[f"write {quantile} at the slower follower, ms"] = max(at_member)
    return figures | {LONGEST: extra["longest_ms"]}


def merged(turns: list[Figures]) -> Figures:
    """Return the mean of each figure, or the greatest of a peak."""
    return {
        name: float((max if name in (MEMORY, LONGEST) else statistics.mean)(t[name] for t in turns))
        for name in turns[0]
    }


def failover(members: Members) -> float:
    """Kill the leader while the followers get 500 requests/s. Returns the longest call, in ms."""
    leader = members.leader()
    followers = [server for n, server in enumerate(members.servers) if n != leader]
    targets = ",".join(server.target for server in followers)
    flags = members.client_flags | {"clients": CLIENTS, "rate": 500, "seconds": 2}
    with start_beside(build(), "kubernetes", targets, **flags) as running:
        time.sleep(1)
        members.servers[leader].kill9()
        output, errors = running.communicate()
    if not output:
        raise LoadError(errors)
    return float(json.loads(output)["extra"]["longest_ms"])


def measure_round(
    commands: dict[str, str], certs: Certificates, chosen: argparse.Namespace
) -> dict[str, Figures]:
    found: dict[str, Figures] = {name: {} for name in commands}
    with ExitStack() as stack:
        clusters = {
            name: stack.enter_context(starting([command] * 3, certs, chosen.round_trip_ms))
            for name, command in commands.items()
        }
        for members in clusters.values():
            members.wait_healthy()
            members.let_first_lead()
        for one in chosen.loads:
            turns: dict[str, list[Figures]] = {name: [] for name in commands}
            turns_count = chosen.turns if one.rate else chosen.saturated_turns or chosen.turns
            for count in range(turns_count):
                for name in list(commands)[:: -1 if count % 2 else 1]:
                    turns[name].append(turn(clusters[name], one, chosen.seconds))
            for name, own in turns.items():
                found[name] |= {f"{one}: {figure}": value for figure, value in merged(own).items()}
        for name in commands if chosen.failover else ():
            found[name][FAILOVER] = failover(clusters[name])
    return found


def add_load_flags(parser: argparse.ArgumentParser, seconds: float, round_trip_ms: float) -> None:
    add = parser.add_argument
    about = "of one load (default: %(default)s)"
    add("--seconds", type=between(0.5, 600.0), default=seconds, help=about)
    about = "between members (default: %(default)s)"
    add("--round-trip-ms", type=DELAY_MS, default=round_trip_ms, help=about)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.production", description=__doc__)
    add = parser.add_argument
    add("servers", nargs="*", metavar="NAME[=COMMAND]", default=list(SERVERS))
    about = f"each {Load.SYNTAX} (default: %(default)s)"
    add("--loads", type=Load.parse_all, default="96@100,96@500,96,960", help=about)
    about = "of each server, with each load, in a round (default: %(default)s)"
    add("--turns", type=between(1, 1000), default=2, help=about)
    about = "the same with a closed loop, whose rate drifts most (default: as --turns)"
    add("--saturated-turns", type=between(1, 1000), help=about)
    add("--failover", action=argparse.BooleanOptionalAction, default=True)
    add_load_flags(parser, seconds=2, round_trip_ms=2)
    compare_together(parser, measure_round, fsync_ms=2)


if __name__ == "__main__":
    run(main)
