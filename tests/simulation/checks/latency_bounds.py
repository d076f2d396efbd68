"""How long an operation may take in a cluster whose disks and links are slow but sound.

Each bound counts the messages and fsyncs on the operation's path, at their longest. None depends on
the load: a wait for a quiet moment, for a timer or for a member outside of the quorum exceeds it.
"""

from collections.abc import Collection

from kvorum.server.apply.compaction_pace import STEP_ROWS_MIN
from kvorum.server.maintenance.lease_expiry import ROUND_S
from tests.simulation.cluster import Simulation
from tests.simulation.world.kernel import SPREAD
from tests.simulation.world.loop import ITERATION_S
from tests.simulation.world.machine import Machine

STEPS = 12_000
"""For the CPU time of a request, and of those queued before it. A put takes about 500."""
WAKE_UPS = 200
"""Each waits for a CPU. A put through a follower takes about 20."""
COMPACTED_ROW_STEPS = 8
"""To drop a row from the key index, and to delete it."""
PACKED_ROW_STEPS = 16
"""To pack the pages around it. The committer does that, but under the same GIL."""
ROTATION_FSYNCS = 6
"""Those of a Raft snapshot, a new WAL segment and a purge, which a write may queue behind."""


class LatencyBounds:
    """Args:
    members: those that stay up.
    rotates: Raft snapshots and new WAL segments occur.
    """

    def __init__(self, sim: Simulation, members: Collection[Machine], *, rotates: bool) -> None:
        settings = self._settings = sim.settings
        self._hop_s = SPREAD * settings.network_latency_s
        fsyncs_s = sorted(map(_fsync_s, members))
        # The one in progress and its own, on the faster majority.
        self._fsyncs = 2 + ROTATION_FSYNCS * rotates
        self._disk_s = self._fsyncs * fsyncs_s[settings.voters // 2]
        self._cpu_s = STEPS * settings.step_s + WAKE_UPS * (settings.jitter_s + ITERATION_S)

    def _path_s(self, hops: int) -> float:
        """Add the client's request and response."""
        return (hops + 2) * self._hop_s + self._cpu_s

    def write_s(self) -> float:
        """Forward, append, acknowledge, commit."""
        return self._path_s(4) + self._disk_s

    def serializable_read_s(self) -> float:
        return self._path_s(0)

    def read_s(self) -> float:
        """The ReadIndex round in progress, its own, and the apply of that index."""
        return self._path_s(2 * 4) + self._disk_s

    def renewal_s(self) -> float:
        """Connect to the leader, forward, and two rounds of heartbeats. No fsync."""
        return self._path_s(2 + 2 + 2 * 2)

    def expiry_s(self) -> float:
        """From the end of the TTL: the next round of expiries, a ReadIndex and a write."""
        return ROUND_S * (1 + self._settings.drift) + self.read_s() + self.write_s()

    def compaction_s(self, member: Machine, rows: int) -> float:
        """A write, a pause and a commit for each batch of deletes, and two more commits."""
        options = self._settings.options
        batches = 2 + rows // min(STEP_ROWS_MIN, options["compaction_batch_limit"])
        pauses_s = batches * options["compaction_sleep_interval_s"]
        fsyncs = (1 + batches) * (2 + self._fsyncs)  # a commit first waits for the member's own WAL
        commits_s = 3 * options["backend_batch_interval_s"] + fsyncs * _fsync_s(member)
        return self.write_s() + 1.1 * (pauses_s + commits_s) + self._work_s(150 * rows)

    def compaction_delay_s(self) -> float:
        """Two batches of a compaction: the one in progress, and one that starts during an fsync."""
        rows = 2 * min(STEP_ROWS_MIN, self._settings.options["compaction_batch_limit"])
        return rows * (COMPACTED_ROW_STEPS + PACKED_ROW_STEPS) * self._settings.step_s

    def catch_up_s(self, rows: int, watchers: int) -> float:
        """A few passes over the history, however many watchers resume from wherever."""
        return self._path_s(2) + self._work_s(50 * rows + 1_000 * watchers)

    def _work_s(self, steps: int) -> float:
        """Return the time of long work, which yields to the event loop every 200 steps or so."""
        settings = self._settings
        return steps * (settings.step_s + (settings.jitter_s + ITERATION_S) / 50)


def _fsync_s(member: Machine) -> float:
    return SPREAD * member.disk.latency_s
