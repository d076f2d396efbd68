"""Where a write's time goes, at the leader and through a follower: `python -m bench.write_path`.

The cluster and the load are those of `bench.production`. The members are pure Python, and record
when each proposal passes a few functions. They share one monotonic clock, so the records of all
three give the steps of each write. The table has means, because those add up.
"""

import argparse
import runpy
import shlex
import statistics
import sys
import tempfile
import time
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import pairwise
from pathlib import Path
from typing import Any

from bench.arguments import between, run
from bench.loadgen import build, load
from bench.members import on_disk, three_members
from bench.production import CLIENTS, add_load_flags
from bench.rounds import add_disk_flag
from bench.secured import certificates
from kvorum.raft import RawNode
from kvorum.raft.log import RaftLog
from kvorum.server.apply.loop import ApplyLoop
from kvorum.server.replication.node import Node
from kvorum.server.replication.proposal_queue import ProposalQueue
from kvorum.wal import Wal

STEPS = (
    "forwarding to the leader",
    "the leader's queue",
    "sending, and the fsync in progress",
    "its own write and fsync",
    "the acknowledgement",
    "from the commit to the apply",
)
LAST_S = 1.0
"""The end of a run, whose records may be incomplete when the members are killed."""
Times = dict[str, float]
"""When one member saw one proposal, by event."""


def run_member(path: Path) -> None:
    """Run `etcd`, and write a line to `path` for each event of each proposal."""
    lines: list[str] = []

    def record(event: str, proposals: Iterable[bytes | None]) -> None:
        now_s = time.monotonic()
        lines.extend(f"{zlib.crc32(data)} {event} {now_s}\n" for data in proposals if data)

    def trace(
        owner: type,
        name: str,
        before: Callable[..., None],
        after: Callable[..., None] | None = None,
    ) -> None:
        method = getattr(owner, name)

        def traced(*arguments: Any, **keywords: Any) -> Any:
            before(*arguments)
            result = method(*arguments, **keywords)
            if after is not None:
                after(*arguments)
            return result

        setattr(owner, name, traced)

    def flush(_: Node) -> None:
        with path.open("a") as file:
            file.writelines(lines.pop(0) for _ in range(len(lines)))

    def commit(log: RaftLog, index: int) -> None:
        record("committed", (e.data for e in log.slice(log.committed + 1, index + 1, sys.maxsize)))

    trace(Node, "tick", flush)
    trace(Node, "propose", lambda _, data: record("proposed", [data]))
    for method in ("add", "add_forwarded"):
        trace(ProposalQueue, method, lambda _, data, *__: record("queued", [data]))
    trace(RawNode, "propose_batch", lambda _, batch: record("appended", batch))
    trace(
        Wal,
        "save",
        lambda _, state, entries: record("writing", (entry.data for entry in entries)),
        lambda _, state, entries: record("durable", (entry.data for entry in entries)),
    )
    trace(RaftLog, "commit_to", commit)
    trace(ApplyLoop, "apply", lambda _, batch: record("applying", (entry.data for entry in batch)))
    runpy.run_module("kvorum.cli.etcd", run_name="__main__")


def read_times(path: Path) -> dict[str, Times]:
    times: dict[str, Times] = defaultdict(dict)
    for proposal, event, at_s in map(str.split, path.read_text().splitlines()):
        times[proposal][event] = float(at_s)
    return times


def steps_of(origin: Times, leader: Times, members: list[Times]) -> list[float]:
    """Return the duration of each of `STEPS`, in ms. The second disk completes the quorum."""
    second = sorted(members, key=lambda times: times["durable"])[1]
    points = [origin["proposed"], leader["queued"], leader["appended"]]
    points += [second["writing"], second["durable"], leader["committed"], origin["applying"]]
    return [1000 * (end - start) for start, end in pairwise(points)]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.write_path", description=__doc__)
    add_disk_flag(parser, 2)
    add_load_flags(parser, seconds=8, round_trip_ms=2)
    parser.add_argument(
        "--rate", type=between(0, 100_000), default=500, help="requests/s; 0: a closed loop"
    )
    chosen, program = parser.parse_args(), build()
    with certificates(with_rsa=True) as certs, tempfile.TemporaryDirectory() as folder:
        traced = shlex.join([sys.executable, "-m", "bench.write_path", "member", folder])
        command = on_disk(traced, chosen.fsync_ms, folder)
        with three_members(command, certs, chosen.round_trip_ms) as members:
            flags = {"rate": chosen.rate, "seconds": chosen.seconds, **members.client_flags}
            began_s = time.monotonic()
            seen = load(program, "kubernetes", members.targets, clients=CLIENTS, **flags)["extra"]
            leader = members.leader()
        records = [read_times(Path(folder, server.name)) for server in members.servers]
    columns = []
    for index in (leader, (leader + 1) % 3):
        writes = [
            steps_of(times, records[leader][proposal], [one[proposal] for one in records])
            for proposal, times in records[index].items()
            if began_s < times.get("proposed", 0) < began_s + chosen.seconds - LAST_S
        ]
        assert writes, "a member got no write: raise --rate or --seconds"
        means = list(map(statistics.mean, zip(*writes, strict=True)))
        total = seen[f"write_at_{index}_mean_ms"]
        columns.append([*means, total - sum(means), total])
    print("| Mean, ms | At the leader | Through a follower |\n| --- | ---: | ---: |")
    names = (*STEPS, "the client, TLS, gRPC and the apply", "in all")
    for name, at_leader, at_follower in zip(names, *columns, strict=True):
        print(f"| {name} | {at_leader:.1f} | {at_follower:.1f} |")


if __name__ == "__main__":
    if sys.argv[1:2] == ["member"]:
        folder, name = sys.argv[2], sys.argv[3].removeprefix("--name=")
        del sys.argv[1:3]
        run_member(Path(folder, name))
    else:
        run(main)
