"""A new cluster for one row, the loads on it, and what they cost."""

import os
import shlex
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.certificates import Certificates
from tests.support.servers import LOG_TAIL_CHARS, Server, ServerError
from tests.support.slow_disk import SlowDisk
from tests.support.waiting import wait_until

from bench.crowd.clients import Crowd
from bench.crowd.resources import Meter, accepted_connections, cpu_s, metered
from bench.loadgen import interactive, load
from bench.members import Members, three_members
from bench.results import Figures


@dataclass(slots=True)
class Trial:
    program: Path
    members: Members
    meters: list[Meter]
    disk: SlowDisk | None
    timeout_s: float
    _stack: ExitStack
    _crowd: Crowd | None = None
    _job_connections: int = 0
    _job_cpu_s: float = 0.0

    def leader(self) -> Meter:
        def leaders() -> list[int]:
            return [n for n in range(3) if self.members.metric(n, "etcd_server_is_leader")]

        return self.meters[wait_until(leaders, "no leader")[0]]

    def follower(self) -> Meter:
        leader = self.leader()
        return next(meter for meter in self.meters if meter is not leader)

    def start_crowd(self, size: int, at: Server | None, **flags: object) -> Crowd:
        """Start clients of one member, or of all. They end with the trial."""
        flags = self.members.client_flags | flags | {"clients": size}
        job = interactive(self.program, "crowd", self._targets(at), **flags)
        self._crowd = Crowd(self._stack.enter_context(job), size, self.timeout_s)
        return self._crowd

    def load(self, job: str, at: Server | None, conns: int, **flags: object) -> dict[str, Any]:
        flags = self.members.client_flags | flags | {"conns": conns}
        before_s = sum(os.times()[2:4])
        report = load(self.program, job, self._targets(at), **flags)
        self._job_cpu_s += sum(os.times()[2:4]) - before_s
        self._job_connections += conns + (job == "overload")  # that job has an observer
        return report

    @contextmanager
    def without_cpu_limit(self) -> Iterator[None]:
        cores = self.meters[0].cores
        for meter in self.meters:
            meter.cores = os.cpu_count() or 1  # with 0, a member that is stopped would stay so
        yield
        for meter in self.meters:
            meter.cores = cores

    @contextmanager
    def cpu(self, figures: Figures) -> Iterator[None]:
        """Add the CPU time of the block to `figures`."""
        before, generator_s = [meter.used_s for meter in self.meters], self._generator_cpu_s()
        yield
        spent = [meter.used_s - used_s for meter, used_s in zip(self.meters, before, strict=True)]
        figures["CPU of the members, s"] = sum(spent)
        figures["CPU of the busiest member, s"] = max(spent)
        figures["CPU of the load generator, s"] = self._generator_cpu_s() - generator_s

    @contextmanager
    def footprint(self, figures: Figures, *, relayed: bool = False) -> Iterator[None]:
        """Add the memory and the peer connections of the block to `figures`."""
        for meter in self.meters:
            meter.peak_mib = 0
        before = self._peer_connections()
        yield
        figures["peak anonymous memory, MiB"] = max(meter.peak_mib for meter in self.meters)
        # A relay accepts each connection once more.
        opened = (self._peer_connections() - before) // (2 if relayed else 1)
        figures["peer connections opened"] = max(0, opened)

    def _targets(self, at: Server | None) -> str:
        return at.target if at else ",".join(server.target for server in self.members.servers)

    def _generator_cpu_s(self) -> float:
        return self._job_cpu_s + (cpu_s(self._crowd.process.pid) if self._crowd else 0)

    def _peer_connections(self) -> int:
        of_crowd = self._crowd.counters().connections if self._crowd else 0
        return accepted_connections() - of_crowd - self._job_connections


@contextmanager
def new_trial(
    program: Path,
    command: str,
    certs: Certificates,
    *,
    cores: float,
    round_trip_ms: float,
    fsync_ms: float,
    timeout_s: float,
) -> Iterator[Trial]:
    with ExitStack() as stack:
        disk = None
        if fsync_ms:
            folder = stack.enter_context(tempfile.TemporaryDirectory())
            disk = SlowDisk(Path(folder, "fsync"), fsync_ms / 1000)
            command = f"{shlex.join(disk.command())} {command}"
        members = stack.enter_context(three_members(command, certs, round_trip_ms))
        meters = [stack.enter_context(metered(server, cores)) for server in members.servers]
        yield Trial(program, members, meters, disk, timeout_s, stack)
        for server in members.servers:
            if server.returncode is not None:
                tail = server.log_text()[-LOG_TAIL_CHARS:]
                raise ServerError(f"{server.name} exited with {server.returncode}:\n{tail}")
