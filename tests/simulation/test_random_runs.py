"""Fixed seeds of the random runs, and the simulator's own guarantees."""

import os
import re
import shutil
import subprocess
import sys
import zlib
from functools import cache

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation import __main__ as command
from tests.simulation import mutations, random_run
from tests.simulation.cluster import Simulation
from tests.simulation.settings import Settings
from tests.simulation.world import timeline
from tests.simulation.world.kernel import Violation
from tests.support.seeds import SEED


@cache
def digest_of(seed):
    """Run a seed with every check, once for all tests."""
    with random_run.simulation_of(seed) as sim:
        random_run.run(sim)
        assert sim.oracle.index > sim.settings.voters
        # The timeline abbreviates entries, whose bytes decide where a WAL segment ends.
        entries = b"".join(entry.encode() for entry in sim.oracle.log)
        return f"{timeline.digest(sim.kernel)}-{zlib.crc32(entries)}"


SEEDS = range(1_000 * SEED, 1_000 * (SEED + 1))
SHORT_SEEDS = [
    seed for seed in SEEDS[:100] if random_run.plan(seed)[0] == 10 and random_run.plan(seed)[1]
]


@pytest.mark.parametrize(
    "seed",
    [
        SHORT_SEEDS[0],
        *(
            pytest.param(seed, marks=pytest.mark.slow)
            for seed in (*SHORT_SEEDS[1:4], *filter(random_run.is_steady, SEEDS[:16]))
        ),
        *(pytest.param(seed, marks=pytest.mark.extended) for seed in SHORT_SEEDS[4:12]),
    ],
)
def test_random_run_passes_every_check(seed):
    print(f"make simulate SEED={seed}")
    assert digest_of(seed)


@pytest.mark.slow
def test_same_seed_gives_same_timeline_in_another_process():
    program = f"from {__name__} import digest_of; print(digest_of({SHORT_SEEDS[0]}))"
    other = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | {"PYTHONHASHSEED": "random"},
        cwd=mutations.ROOT,
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    assert other.stdout.strip() == digest_of(SHORT_SEEDS[0]) != digest_of(SHORT_SEEDS[1])


def test_read_without_read_index_fails_the_check():
    with Simulation(SEED) as sim:
        sim.settle()
        lagging = sim.followers[0]
        sim.isolate(lagging)
        sim.put(b"k")
        lagging.server.api._read = lambda _, respond, request: respond(request)
        with pytest.raises(Violation, match="stale read"):
            sim.get(b"k", at=lagging)


def test_member_without_fsync_fails_a_check_before_any_power_loss():
    with (
        Simulation(SEED, Settings(voters=1, options={"unsafe_no_fsync": True})) as sim,
        pytest.raises(Violation, match="WAL replay"),
    ):
        sim.put(b"k")


def test_liveness_failure_names_the_stuck_task_and_its_last_error(sim):
    async def insist(member):
        while not await sim.client.attempt("KV/Range", rpc.RangeRequest(key=b"k"), member):
            pass

    sim.crash(victim := sim.followers[0])
    with pytest.raises(Violation, match="liveness") as failure:
        sim.run_until(sim.spawn(insist(victim)).done, "a read", seconds=0.1)
    failure.match(r"clients waits in \S+insist:\d+ > Client.attempt")
    failure.match("script last failed at .* connection refused")


def add_slow_voter(sim):
    """Give a single member a lease, and a second voter that needs longer than its TTL."""
    for _ in range(400):
        sim.put(b"k")
    sim.grant(ttl_s=2)
    voter = sim.add_machine()
    sim.call("Cluster/MemberAdd", rpc.MemberAddRequest(peerURLs=[voter.url]))
    voter.start()
    sim.run(seconds=12)
    assert sim.oracle.model.now.leases


ONE_ENTRY_PER_ROUND_TRIP = Settings(
    voters=1,
    network_latency_s=0.02,
    disk_latency_s=0.02,
    constants={
        "server.replication.core_config.MAX_INFLIGHT_MESSAGES": 1,
        "server.replication.core_config.MAX_SIZE_PER_MESSAGE": 1,
    },
)


@pytest.mark.slow
def test_lease_may_outlive_its_ttl_while_the_quorum_catches_up():
    with Simulation(SEED, ONE_ENTRY_PER_ROUND_TRIP) as sim:
        add_slow_voter(sim)
        sim.run_until(lambda: not sim.oracle.model.now.leases, "the lease expires")


@pytest.mark.slow
def test_lease_behind_a_stuck_catch_up_fails_the_check():
    with Simulation(SEED, ONE_ENTRY_PER_ROUND_TRIP) as sim:
        add_slow_voter(sim)
        transport = sim.leader.server.node.transport
        send = transport.send
        transport.send = lambda batch: send([one for one in batch if not one.entries])
        with pytest.raises(Violation, match="lease outlives its TTL"):
            sim.run(seconds=15)


def test_cluster_is_not_settled_while_a_member_shuts_down():
    with Simulation(SEED) as sim:
        sim.settle()
        leader = sim.leader
        process = leader.process
        leader.terminate()
        sim.settle()
        assert leader.process not in (None, process)


def test_shrinking_keeps_only_the_faults_that_the_failure_needs(monkeypatch):
    seed = next(seed for seed in range(100) if len(random_run.plan(seed)[1]) > 10)
    needed = {2, 7}

    def run_one(seed, skipped):
        return command.Result(seed, "another check" if needed & skipped else "stale read")

    monkeypatch.setattr(command, "run_one", run_one)
    numbers = {random_run.LASTING, random_run.AIMED, *range(len(random_run.plan(seed)[1]))}
    assert numbers - command.shrink(seed, "stale read") == needed


@pytest.mark.slow
def test_command_reports_a_failing_seed_and_replays_it(tmp_path):
    package = shutil.copytree(mutations.ROOT / "src/kvorum", tmp_path / "kvorum")
    server = package / "server/server.py"
    server.write_text(re.sub(r"set_term\([\w.]+\)", "set_term(0)", server.read_text()))

    def simulate(*arguments):
        done = mutations.simulate(tmp_path, "--seed=1", *arguments)
        assert done.returncode == 1
        return done.stdout

    assert "make simulate SEED=1\n" in simulate("--minutes=1", "--jobs=1")
    assert "seed 1: header: " in simulate(f"--timelines={tmp_path}")
    assert "FAILED" in (tmp_path / "1.txt").read_text()
    text = (tmp_path / "1-shrunk.txt").read_text()
    assert "became leader" in text
    assert " fault " not in text
