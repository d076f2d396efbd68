"""The events and loads that are measured. A time that has run out is infinite."""

import argparse
import math
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from tests.support.servers import Server, is_healthy
from tests.support.waiting import wait_until

from bench.crowd.clients import Crowd
from bench.crowd.resources import LIMITED_TICK_S, accepted_connections
from bench.crowd.trial import Trial
from bench.results import Figures

STARTS_PER_S = 100
"""At the default sizes, this spreads the renewals over their whole period of a third of the TTL."""
AGENT_TTL_S, WATCHES = 60, 3
PAUSE_TTL_S, PAUSE_S = 30, 6
LOCK_TTL_S, LOCK_RAMP_S, LOCK_S = 60, 3, 10
QUEUED_SHARE = 0.99
"""Some waiters are always between two turns."""
OVERLOAD_TTL_S, OVERLOAD_S, OVERLOAD_FACTOR, OVERLOAD_CORES = 10, 40, 2, 0.15
FIRST_S, LAST_S = 15, 20
"""A FIFO queue serves for a few deadlines under any overload. Only the end shows what lasts."""
FLOOD_S, FLOOD_FACTOR, FLOOD_CORES, FLOOD_CONNECTIONS, READ_EVERY_S = 20, 3, 0.1, 800, 3
LIMITED_CORES = 0.15
CAPACITY_S, WORKERS, CONNECTIONS = 4, 480, 48
RENEWALS_TTL_S, RENEWALS_S, ROUND_TRIP_MS = 3600, 3, 30

SERVED, LOST, UNKNOWN = "all served, s", "leases lost", "leases neither renewed nor lost"
APPLIED_LATE = "puts applied after the last deadline, s"

Measured = Generator[tuple[str, Figures]]
"""The figures of one or more rows, each as soon as it is known."""


class RampUpError(Exception):
    """The cluster did not carry the crowd even before the event."""

    def __init__(self, figures: Figures) -> None:
        self.figures = figures


def ramp_up(
    trial: Trial, size: int, ttl_s: int, at: Server | None, watches: int = 0, **flags: object
) -> Crowd:
    ramp_s = size / STARTS_PER_S
    crowd = trial.start_crowd(size, at, ttl=ttl_s, watches=watches, ramp=f"{ramp_s}s", **flags)
    late_s = crowd.wait(lambda now: now.served == now.settled == size, time.monotonic() + ramp_s)
    if math.isinf(late_s):
        now = crowd.counters()
        raise RampUpError(
            {"ramp-up, s": late_s, "served in the ramp-up": now.served, "lost before": now.lost}
        )
    return crowd


@contextmanager
def leases(crowd: Crowd, figures: Figures) -> Iterator[None]:
    """Add what became of the leases to `figures`. The block begins an epoch after its event."""
    before = crowd.counters()
    yield
    crowd.wait_settled()
    after = crowd.counters()
    figures[LOST] = after.lost - before.lost
    figures[UNKNOWN] = crowd.size - after.settled
    figures["lost before"] = before.lost
    figures["elections"] = after.term - before.term


def recovery(trial: Trial, crowd: Crowd, event: Callable[[], None]) -> Figures:
    figures: Figures = {}
    with trial.footprint(figures), leases(crowd, figures), trial.cpu(figures):
        event()
        crowd.begin_epoch()
        figures[SERVED], figures["longest stall, s"] = crowd.wait_served()
        figures["clients not served"] = crowd.size - crowd.counters().served
    return figures


def restart_all(trial: Trial) -> None:
    for server in trial.members.servers:
        server.kill9()
    for server in trial.members.servers:
        server.start()


def failover(trial: Trial, chosen: argparse.Namespace) -> Measured:
    crowd = ramp_up(trial, chosen.agents, AGENT_TTL_S, None, WATCHES)
    leader = trial.leader().server
    figures = recovery(trial, crowd, leader.kill9)
    yield "failover", figures
    leader.start()
    has_recovered = math.isfinite(figures[SERVED]) and not figures[LOST] + figures[UNKNOWN]
    # In this order, because a restart leaves the clients unevenly spread over the members.
    if has_recovered and "restart" in chosen.rows:
        ports = trial.members.metrics_ports
        wait_until(lambda: all(map(is_healthy, ports)), "the old leader has not rejoined")
        yield "restart", recovery(trial, crowd, partial(restart_all, trial))


def restart(trial: Trial, chosen: argparse.Namespace) -> Measured:
    crowd = ramp_up(trial, chosen.agents, AGENT_TTL_S, None, WATCHES)
    yield "restart", recovery(trial, crowd, partial(restart_all, trial))


def limited(trial: Trial, chosen: argparse.Namespace) -> Measured:
    with trial.without_cpu_limit():
        crowd = ramp_up(trial, chosen.limited_agents, AGENT_TTL_S, None, WATCHES)
    yield "limited", recovery(trial, crowd, partial(restart_all, trial))


def pause(trial: Trial, chosen: argparse.Namespace) -> Measured:
    follower = trial.follower()
    crowd = ramp_up(trial, chosen.paused_clients, PAUSE_TTL_S, follower.server)
    yield "pause", recovery(trial, crowd, partial(follower.pause, PAUSE_S))


def lock(trial: Trial, chosen: argparse.Namespace) -> Measured:
    crowd = trial.start_crowd(
        chosen.waiters, None, lock=True, ttl=LOCK_TTL_S, ramp=f"{LOCK_RAMP_S}s"
    )
    figures: Figures = {}
    with trial.footprint(figures), leases(crowd, figures):
        # A short queue turns faster, so the count starts when it is full.
        full = int(crowd.size * QUEUED_SHARE)
        figures["all queued, s"] = crowd.wait(lambda now: now.queued >= full, time.monotonic())
        with trial.cpu(figures):
            before = crowd.begin_epoch()
            time.sleep(LOCK_S)
            turns = crowd.counters().turns - before.turns
            figures["turns/s"] = turns / (time.monotonic() - crowd.epoch_began_s)
    yield "lock", figures


def capacity_of(trial: Trial, job: str, at: Server | None, **flags: object) -> float:
    flags |= {"clients": WORKERS, "warmup": WORKERS, "total": 10**7}
    return float(trial.load(job, at, CONNECTIONS, seconds=CAPACITY_S, **flags)["per_second"])


def overload(trial: Trial, chosen: argparse.Namespace) -> Measured:
    capacity = capacity_of(trial, "put", None)
    crowd = ramp_up(trial, chosen.holders, OVERLOAD_TTL_S, None)
    figures: Figures = {"capacity, puts/s": capacity}
    with trial.footprint(figures), leases(crowd, figures), trial.cpu(figures):
        rate = OVERLOAD_FACTOR * capacity
        times = {"seconds": OVERLOAD_S, "first": FIRST_S, "last": LAST_S}
        timeout = f"{trial.timeout_s}s"
        report = trial.load("overload", None, CONNECTIONS, rate=rate, timeout=timeout, **times)
        crowd.begin_epoch()
        figures |= shares(report, capacity, "puts")
        extra = report["extra"]
        figures[f"served / capacity, first {FIRST_S} s"] = extra["first_per_second"] / capacity
        figures[f"served / capacity, last {LAST_S} s"] = extra["last_per_second"] / capacity
        figures[APPLIED_LATE] = float(extra.get("applied_late_seconds", math.inf))
    yield "overload", figures


def flood(trial: Trial, chosen: argparse.Namespace) -> Measured:
    follower = trial.follower().server
    trial.load("fill", follower, 1, keys=1)
    capacity = capacity_of(trial, "range", follower, key_space=1)
    crowd = ramp_up(trial, chosen.holders, OVERLOAD_TTL_S, follower, read_every=f"{READ_EVERY_S}s")
    figures: Figures = {"capacity, gets/s": capacity}
    with trial.footprint(figures), leases(crowd, figures), trial.cpu(figures):
        flags = {"gets": True, "key_space": 1, "rate": FLOOD_FACTOR * capacity, "seconds": FLOOD_S}
        connected = accepted_connections() + FLOOD_CONNECTIONS
        with ThreadPoolExecutor(1) as thread:
            job = thread.submit(trial.load, "overload", follower, FLOOD_CONNECTIONS, **flags)
            # Under the limit, the flood's handshakes alone would take over a minute.
            with trial.without_cpu_limit():
                while accepted_connections() < connected and not job.done():
                    time.sleep(LIMITED_TICK_S)
        report = job.result()
        crowd.begin_epoch()
        figures |= shares(report, capacity, "gets")
    yield "flood", figures


def shares(report: dict[str, Any], capacity: float, calls: str) -> Figures:
    figures: Figures = {}
    offered = report["extra"]["offered_per_second"]
    for name, per_s in (("offered", offered), ("served", report["per_second"])):
        figures |= {f"{name}, {calls}/s": float(per_s), f"{name} / capacity": per_s / capacity}
    return figures


def renewals(trial: Trial, chosen: argparse.Namespace) -> Measured:
    follower = trial.follower().server
    flags = {"total": chosen.leases, "ttl": RENEWALS_TTL_S, "seconds": RENEWALS_S}
    for name, streams in (("one stream", 1), ("many streams", chosen.leases)):
        figures: Figures = {}
        with trial.footprint(figures, relayed=True), trial.cpu(figures):
            report = trial.load("renewals", follower, streams, **flags)
            figures["renewals/s"] = float(report["per_second"])
            figures["failed streams"] = report["extra"]["failed_streams"]
            figures["elections"] = report["extra"]["elections"]
        yield f"renewals, {name}", figures


@dataclass(frozen=True, slots=True)
class Row:
    measure: Callable[[Trial, argparse.Namespace], Measured]
    about: str
    """A template for the options."""
    cores: float = 0
    round_trip_ms: float = 0
    fsync_ms: float = 0
    """0: the real disk."""


AGENTS = f"{{agents:,}} agents with {WATCHES} watches, TTL {AGENT_TTL_S} s"
ROWS = {
    "failover": Row(failover, f"{AGENTS}; the leader is killed"),
    "restart": Row(restart, f"{AGENTS}; all members are killed and restarted"),
    "limited": Row(
        limited,
        f"a restart with {{limited_agents:,}} agents, TTL {AGENT_TTL_S} s",
        cores=LIMITED_CORES,
    ),
    "pause": Row(
        pause,
        f"{{paused_clients:,}} clients, TTL {PAUSE_TTL_S} s; their follower stops for {PAUSE_S} s",
    ),
    "lock": Row(lock, f"{{waiters:,}} waiters start within {LOCK_RAMP_S} s, TTL {LOCK_TTL_S} s"),
    "overload": Row(
        overload,
        f"{{holders:,}} clients, TTL {OVERLOAD_TTL_S} s;"
        f" puts at {OVERLOAD_FACTOR} times the capacity for {OVERLOAD_S} s",
        cores=OVERLOAD_CORES,
    ),
    "flood": Row(
        flood,
        f"{{holders:,}} clients, TTL {OVERLOAD_TTL_S} s; {FLOOD_CONNECTIONS} connections send their"
        f" follower gets at {FLOOD_FACTOR} times its capacity for {FLOOD_S} s",
        cores=FLOOD_CORES,
    ),
    "renewals": Row(
        renewals,
        f"{{leases:,}} leases, TTL {RENEWALS_TTL_S} s; peer round trip {ROUND_TRIP_MS} ms",
        round_trip_ms=ROUND_TRIP_MS,
    ),
}
