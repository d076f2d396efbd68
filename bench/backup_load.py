"""What a backup service costs a member: its processor time for each put, with and without.

    python -m bench.backup_load [ROUNDS]

Two members take 500 puts a second each, at the same time; one of them has the service, in turns. So
whatever else the machine does weighs on both. The full backups are not counted, only the changes.
"""

import math
import statistics
import sys
import tempfile
import time
from pathlib import Path

from tests.support.backups import backup_service, backups_of
from tests.support.robustness.steady import SteadyLoad
from tests.support.servers import Server, start_server
from tests.support.waiting import wait_until

PUTS_PER_S = 500
STRETCH_S = 12.0
READY_S = 60.0


class Measured:
    """A member under load."""

    def __init__(self, server: Server, load: SteadyLoad) -> None:
        self.server, self._load = server, load
        self._since = self._now()

    def restart(self) -> None:
        self._since = self._now()

    def cost_of_a_put_us(self) -> float:
        """Processor time for each put since `restart`."""
        used_s, puts = (now - then for now, then in zip(self._now(), self._since, strict=True))
        return 1e6 * used_s / puts

    def _now(self) -> tuple[float, int]:
        assert self.server.process is not None
        threads = Path(f"/proc/{self.server.process.pid}/task").glob("*/schedstat")
        used_ns = sum(int(one.read_text().split()[0]) for one in threads)
        return used_ns / 1e9, len(self._load.acknowledged)


def with_service(watched: Measured, other: Measured, store: Path) -> float:
    """How much more a put costs the member that has the service, as a factor."""
    flags = [f"--endpoints={watched.server.target}", "--incremental-interval=5s"]
    with backup_service(str(store), *flags, log=store.with_suffix(".log")):
        wait_until(
            lambda: (found := backups_of(str(store))) and found[0].segments,
            "changes",
            timeout_s=READY_S,
        )
        both = watched, other
        for one in both:
            one.restart()
        time.sleep(STRETCH_S)
        with_us, without_us = (one.cost_of_a_put_us() for one in both)
    more = with_us / without_us
    print(
        f"a put: {without_us:.0f} µs, with the service {with_us:.0f} µs ({more - 1:+.1%})",
        flush=True,
    )
    return more


def main() -> None:
    pairs = (int(sys.argv[1]) if len(sys.argv) > 1 else 8) // 2
    found = []
    with (
        tempfile.TemporaryDirectory() as folder,
        start_server() as one,
        start_server() as other,
        SteadyLoad([one.target], PUTS_PER_S) as load,
        SteadyLoad([other.target], PUTS_PER_S) as other_load,
    ):
        first, second = Measured(one, load), Measured(other, other_load)
        for number in range(pairs):
            factors = []
            for watched, free in ((first, second), (second, first)):
                store = Path(folder) / f"{number}-{len(factors)}"
                store.mkdir()
                factors.append(with_service(watched, free, store))
            # What one member is dearer by anyway goes out of the two.
            found.append(math.sqrt(math.prod(factors)) - 1)
    spread = f", {min(found):+.1%} to {max(found):+.1%}" if len(found) > 1 else ""
    print(f"median: {statistics.median(found):+.1%}{spread}")


if __name__ == "__main__":
    main()
