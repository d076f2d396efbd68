"""The load generator's `crowd` job, and its counters."""

import json
import math
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass

from bench.loadgen import LoadError

POLL_S = 0.1


@dataclass(frozen=True, slots=True, kw_only=True)
class Counters:
    served: int
    """Clients that have had a successful call in this epoch, and a new write on every watch."""
    settled: int
    """Clients whose lease was renewed or lost in this epoch."""
    lost: int
    queued: int
    turns: int
    term: int
    connections: int
    succeeded: int
    failed: int
    """Writes and background calls that began after the command `count`."""
    background: int


@dataclass(slots=True)
class Crowd:
    process: subprocess.Popen[str]
    size: int
    timeout_s: float
    epoch_began_s: float = 0.0

    def counters(self) -> Counters:
        return self.command("counters")

    def begin_epoch(self) -> Counters:
        """Make every client show anew that it is served, and that its lease lives."""
        self.epoch_began_s = time.monotonic()
        return self.command("epoch")

    def wait(self, condition: Callable[[Counters], bool], since_s: float) -> float:
        """Return the time from `since_s` until the condition holds; infinite after the timeout."""
        while not condition(self.counters()):
            if time.monotonic() - since_s > self.timeout_s:
                return math.inf
            time.sleep(POLL_S)
        return time.monotonic() - since_s

    def wait_served(self) -> tuple[float, float]:
        """Return the time until all are served, and the longest in which their number stalled."""
        most, grown_s, stalled_s = 0, self.epoch_began_s, 0.0

        def are_served(now: Counters) -> bool:
            nonlocal most, grown_s, stalled_s
            stalled_s = max(stalled_s, time.monotonic() - grown_s)
            if now.served > most:
                most, grown_s = now.served, time.monotonic()
            return now.served == self.size

        took_s = self.wait(are_served, self.epoch_began_s)
        return took_s, stalled_s

    def wait_settled(self) -> float:
        return self.wait(lambda now: now.settled == self.size, self.epoch_began_s)

    def command(self, command: str) -> Counters:
        """See `runCrowd` in `loadgen/crowd.go`."""
        assert self.process.stdout is not None
        print(command, file=self.process.stdin, flush=True)
        if not (line := self.process.stdout.readline()):
            raise LoadError(f"the load generator exited with {self.process.wait()}")
        return Counters(**json.loads(line))
