"""The row `healthy`: states that the rules against overload must not mistake for one.

Each cell crosses a background with a disturbance, on a new cluster. One follower has the
background. The clients use that follower too, or move to it when their own member dies.
"""

import argparse
import time
from collections.abc import Callable
from functools import partial
from itertools import product

from tests.support.waiting import wait_until

from bench.crowd.clients import Crowd
from bench.crowd.rows import Measured, Row, leases, ramp_up
from bench.crowd.trial import Trial
from bench.results import Figures

HEALTHY = "healthy"
TTL_S, WRITE_EVERY_S = 10, 4
WARM_UP_S, DISTURBED_S = 2, 15
NOTICE_S = 0.5
"""Writes that begin this soon after a kill or an election may go to the dead member."""
FAST_MS, SLOW_ROUND_TRIP_MS, JITTER, SLOW_FSYNC_MS = 2, 250, 0.5, 80
ABOUT = f"{{healthy_clients:,}} clients, TTL {TTL_S} s; each writes every {WRITE_EVERY_S} s"

BACKGROUNDS = ("none", "lists", "replays", "maintenance", "backup")
"""See `loadgen/background.go`."""


def kill_member(trial: Trial, _: Crowd, victim: int) -> None:
    trial.members.servers[victim].kill9()
    survivors = {0, 1, 2} - {victim}
    is_leader = partial(trial.members.metric, name="etcd_server_is_leader")
    wait_until(lambda: any(map(is_leader, survivors)), "no leader")
    time.sleep(NOTICE_S)


def slow_links(trial: Trial, *_: object) -> None:
    for link in trial.members.links:
        link.set_round_trip(SLOW_ROUND_TRIP_MS, JITTER)


def slow_disks(trial: Trial, *_: object) -> None:
    assert trial.disk is not None
    trial.disk.set_fsync_time(SLOW_FSYNC_MS / 1000)


def connect_for_each_call(_: Trial, crowd: Crowd, __: int) -> None:
    crowd.command("connect")


DISTURBANCES: dict[str, Callable[[Trial, Crowd, int], None]] = {
    "follower": kill_member,
    "leader": kill_member,
    "link": slow_links,
    "fsync": slow_disks,
    "connections": connect_for_each_call,
}
"""Each gets the index of the clients' first member."""


def measure_cell(
    background: str, disturbance: str, trial: Trial, chosen: argparse.Namespace
) -> Measured:
    servers, leader = trial.members.servers, trial.meters.index(trial.leader())
    busy, other = {0, 1, 2} - {leader}
    first = {"leader": leader, "follower": other}.get(disturbance, busy)
    crowd = ramp_up(
        trial,
        chosen.healthy_clients,
        TTL_S,
        servers[first],
        write_every=f"{WRITE_EVERY_S}s",
        background=background,
        busy_member=servers[busy].target,
    )
    crowd.command("background")
    time.sleep(WARM_UP_S)
    figures: Figures = {}
    with leases(crowd, figures):
        DISTURBANCES[disturbance](trial, crowd, first)
        before = crowd.command("count")
        time.sleep(DISTURBED_S)
        crowd.begin_epoch()
    after = crowd.counters()
    figures["failed calls"] = after.failed
    figures["successful calls"] = after.succeeded
    figures["rounds of the background"] = after.background - before.background
    if DISTURBANCES[disturbance] is kill_member:
        servers[first].start()  # a trial fails if it ends with a dead member
    yield title(background, disturbance), figures


def title(background: str, disturbance: str) -> str:
    return f"{HEALTHY}, {background}, {disturbance}"


def cells(names: list[str]) -> dict[str, Row]:
    """Return the cells that `names` select. An axis of which they name nothing is taken whole."""
    axes = [[one for one in axis if one in names] or axis for axis in (BACKGROUNDS, DISTURBANCES)]
    return {
        title(background, disturbance): Row(
            partial(measure_cell, background, disturbance),
            ABOUT,
            round_trip_ms=FAST_MS if disturbance == "link" else 0,
            fsync_ms=FAST_MS,
        )
        for background, disturbance in product(*axes)
    }
