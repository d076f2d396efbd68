"""Measures the members' CPU time and memory across restarts, and limits their CPU time."""

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.servers import Server

from bench.relist import anonymous_mib

LIMITED_TICK_S, TICK_S = 0.01, 0.05
PERIOD_S = 0.1
"""A member may save up its quota for this long, as in a cgroup."""


def cpu_s(pid: int) -> float:
    """Read the clock of clock_getcpuclockid(3). The ticks in /proc are too coarse for a limit."""
    return time.clock_gettime(-8 * pid - 6)


def accepted_connections() -> int:
    """Count the TCP connections of the whole network namespace."""
    lines = Path("/proc/net/snmp").read_text().splitlines()
    tcp = dict(zip(*(line.split() for line in lines if line.startswith("Tcp:")), strict=True))
    return int(tcp["PassiveOpens"])


@dataclass(slots=True)
class Meter:
    """One member's usage. Signals enforce the limit, because a cgroup would need root."""

    server: Server
    cores: float
    """The limit, or 0 for none."""
    used_s: float = 0.0
    peak_mib: float = 0.0
    _signals: threading.Lock = field(default_factory=threading.Lock)

    def pause(self, seconds: float) -> None:
        with self._signals:
            self._send(signal.SIGSTOP)
            time.sleep(seconds)
            self._send(signal.SIGCONT)

    def run(self, done: threading.Event) -> None:
        clocks = {self.server.pid: cpu_s(self.server.pid)}
        quota_s, last_s, was_stopped = 0.0, time.monotonic(), False
        while not done.wait(LIMITED_TICK_S if self.cores else TICK_S):
            with self._signals, suppress(OSError):  # the member is down
                pid = self.server.pid
                clock_s, now_s = cpu_s(pid), time.monotonic()
                spent_s = clock_s - clocks.get(pid, 0.0)
                self.used_s += spent_s
                self.peak_mib = max(self.peak_mib, anonymous_mib([pid]))
                quota_s += (now_s - last_s) * self.cores - spent_s
                quota_s = min(quota_s, PERIOD_S * self.cores)
                clocks[pid], last_s = clock_s, now_s
                if self.cores and (quota_s < 0 or was_stopped):
                    was_stopped = quota_s < 0
                    self._send(signal.SIGSTOP if was_stopped else signal.SIGCONT)
        self._send(signal.SIGCONT)

    def _send(self, number: signal.Signals) -> None:
        assert self.server.process is not None
        self.server.process.send_signal(number)


@contextmanager
def metered(server: Server, cores: float) -> Iterator[Meter]:
    meter, done = Meter(server, cores), threading.Event()
    thread = threading.Thread(target=meter.run, args=(done,))
    thread.start()
    try:
        yield meter
    finally:
        done.set()
        thread.join()
