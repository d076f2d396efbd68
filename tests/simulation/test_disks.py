"""Power losses at chosen steps, disks that lie, and what the formats cannot reveal."""

from types import SimpleNamespace

import pytest

from kvorum.errors import CorruptionError
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.raftpb import Entry, HardState, Message, Snapshot, SnapshotMetadata
from kvorum.server.replication.wal_thread import AppendJob
from kvorum.wal import WalSnapshot, read_wal, torn_write
from kvorum.wal.segments import list_segments
from tests.simulation import disk_faults, sweep
from tests.simulation.checks.durability import LATE_INSTALL, SNAP, WAL
from tests.simulation.checks.durable_wal import ENTRY, LENGTH_BYTES, frames
from tests.simulation.cluster import Simulation
from tests.simulation.settings import Settings
from tests.simulation.world import lies
from tests.simulation.world.disk import SECTOR_BYTES
from tests.support.seeds import SEED
from tests.support.wal import logs

SNAPSHOTS = Settings(options={"snapshot_count": 3, "snapshot_catchup_entries": 1})
FIRST_SEGMENT = f"/{WAL}/{0:016x}-{0:016x}.wal"


@pytest.mark.parametrize(
    "operation",
    [pytest.param(one, marks=pytest.mark.extended) for one in sweep.OPERATIONS],
)
def test_power_loss_at_each_fsync_of_an_operation_loses_nothing(operation):
    assert sweep.run(SEED, operation=operation, fault="power loss", cuts_max=10**6)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["power loss", "failed fsync"])
def test_fault_at_some_fsyncs_of_a_segment_cut_loses_nothing(fault):
    assert sweep.run(SEED, operation="cut", fault=fault, cuts_max=3)


def is_wal_fsync(action, name):
    return action == "fsync" and name.endswith(".wal")


def crash_at(sim, victim, condition, *, power_loss=True):
    """Run until a step of the victim's disk meets a condition, and keep it down from there."""

    def on_step(action, name):
        if not victim.holds and condition(action, name):
            sim.kernel.after(0, lambda: sim.crash(victim, power_loss=power_loss))
            sim.kernel.thread.sleep(1e-6)

    victim.disk.watchers.append(on_step)
    sim.run_until(lambda: victim.holds, "the step of the disk")
    victim.disk.watchers.remove(on_step)


def leave_behind(sim, victim):
    """Write until the leader's log no longer reaches a member that is cut off or down."""
    index = sim.oracle.index
    while sim.leader.server.node.raw.raft.log.first_index() < index + 3:
        sim.put(b"k")
        sim.run(0.05)


@pytest.mark.parametrize("voters", [1, 3])
def test_founders_whose_first_write_was_torn_form_a_cluster(voters):
    with Simulation(SEED, Settings(voters=voters)) as sim:
        images = {}
        for founder in sim.machines:

            def on_step(action, name, founder=founder):
                if is_wal_fsync(action, name) and founder not in images:
                    segment = founder.disk.listings(WAL)[0][name].read()
                    entry = next(one for one in frames(segment) if one.record.type == ENTRY)
                    torn = segment[: entry.stop].ljust(len(segment), b"\0")
                    images[founder] = founder.disk.image() | {FIRST_SEGMENT: torn}
                    sim.kernel.thread.sleep(1e6)

            founder.disk.watchers.append(on_step)
        sim.run_until(lambda: len(images) == voters, "all founders write their entries")
        for founder in sim.machines:
            sim.crash(founder)
            founder.disk.load(images[founder])
            sim.restart(founder)
        assert sim.put(b"k") == sim.get(b"k")


@pytest.mark.slow
@pytest.mark.parametrize("sim", [SNAPSHOTS], indirect=True, ids=["snapshots"])
def test_entries_after_a_leaders_snapshot_follow_its_hard_state(sim):
    victim, log = sim.followers[0], sim.leader.server.node.raw.raft.log
    wal = sim.disks.of[victim].wal
    sim.isolate(victim)
    sim.run(6)  # until the entries in flight are lost
    leave_behind(sim, victim)
    # Only then does the leader's next append continue the snapshot that it sends.
    while log.snapshot().metadata.index < log.last_index:
        sim.put(b"k")
        sim.run(0.3)
    index = log.last_index

    def delay_snapshot(action, name):  # so that the leader's entries queue up behind it
        if action == "rename" and name.endswith(".snap"):
            sim.kernel.thread.sleep(0.8)

    victim.disk.watchers.append(delay_snapshot)
    sim.heal()
    sim.run_until(lambda: wal.stored.last[0] > index, "an entry follows the snapshot")
    assert wal.base[0] == index


@pytest.mark.parametrize("sim", [SNAPSHOTS], indirect=True, ids=["snapshots"])
def test_unfinished_snapshot_stays_deleted_after_a_second_power_loss(sim):
    victim = sim.followers[0]
    wal = sim.disks.of[victim].wal
    sim.crash(victim)
    leave_behind(sim, victim)
    sim.restart(victim)
    crash_at(sim, victim, lambda *_: wal.pending)
    unfinished = f"{wal.pending[0][1]:016x}-{wal.pending[0][0]:016x}.snap"
    assert unfinished in victim.disk.listings(SNAP)[0]
    sim.restart(victim)
    sim.run_until(lambda: victim.server, "the member opens its files", seconds=1)
    # Its record would count as soon as the WAL commits its index.
    assert unfinished not in victim.disk.listings(SNAP)[0]


@pytest.mark.parametrize("sim", [SNAPSHOTS], indirect=True, ids=["snapshots"])
def test_start_fsyncs_the_wal_before_it_installs_a_leaders_database(sim):
    victim = sim.followers[0]
    wal = sim.disks.of[victim].wal
    sim.crash(victim)
    leave_behind(sim, victim)
    sim.restart(victim)
    crash_at(sim, victim, lambda *step: wal.pending and is_wal_fsync(*step), power_loss=False)
    sim.restart(victim)
    sim.settle()
    assert sim.kernel.reached[LATE_INSTALL] == 1


def test_start_fails_if_the_fsync_of_a_new_directory_does():
    with Simulation(SEED, Settings(voters=1)) as sim:
        (member,) = sim.machines
        member.disk.error_rate = 1
        sim.kernel.run(1, until=lambda: member.disk.errors)
        member.disk.error_rate = 0
        sim.put(b"k")
        assert member.process.pid == 2


def test_physical_compaction_is_durable_when_it_is_acknowledged(sim):
    sim.put(b"k")
    sim.put(b"k")
    member = sim.followers[0]
    sim.call("KV/Compact", rpc.CompactionRequest(revision=3, physical=True), member)
    image = member.disk.image()
    sim.crash(member)
    member.disk.load(image)
    sim.isolate(member)
    sim.restart(member)
    sim.run_until(lambda: member.server, "the member opens its files")
    assert member.server.state.store.finished_compaction() == 3


def damage(sim, victim, change):
    sim.crash(victim)
    image = victim.disk.image()
    sim.disks.of[victim].undamaged = dict(image)
    change(image)
    victim.disk.load(image)
    sim.restart(victim)


@pytest.mark.parametrize("sim", [SNAPSHOTS], indirect=True, ids=["snapshots"])
def test_member_without_its_database_takes_a_peers(sim):
    victim = sim.followers[0]
    leave_behind(sim, victim)
    damage(sim, victim, lambda image: image.pop(f"/{SNAP}/db"))
    sim.settle()
    assert (victim.was_damaged, sim.kernel.reached[disk_faults.REFUSED_START]) == (True, 0)


def test_wal_refuses_entries_that_a_lost_snapshot_had_replaced(tmp_path):
    with logs.create(tmp_path) as wal:
        wal.save(HardState(1, 0, 2), logs.entries(1, 6), must_sync=True)
        wal.save_snapshot(WalSnapshot(5, 2))
        wal.save(HardState(2, 0, 2), [], must_sync=True)
        assert read_wal(tmp_path, logs.START).last_index == 6  # the snapshot does not count yet
        wal.save(HardState(2, 0, 5), [], must_sync=True)
    assert read_wal(tmp_path, WalSnapshot(5, 2)).last_index == 5
    with pytest.raises(CorruptionError, match="snapshot file at index 5"):
        read_wal(tmp_path, logs.START)


def read(directory):
    contents = read_wal(directory, logs.START)
    return contents.hard_state.encode(), [entry.encode() for entry in contents.entries]


@pytest.mark.parametrize("stride", [61, pytest.param(1, marks=pytest.mark.extended)])
def test_flipped_bit_in_a_wal_is_refused_or_harmless(tmp_path, monkeypatch, stride):
    monkeypatch.setattr(torn_write, "SECTOR_BYTES", 64)  # so that headers cross sectors
    batches = [([Entry(0, 2, n, bytes([n % 2]) * 11 * n)], HardState(2, 7, n)) for n in range(1, 9)]
    path = logs.make_log(tmp_path, batches)
    whole, right = path.read_bytes()[: logs.frame_offsets(path)[-1] + 128], read(tmp_path)
    lengths = [8 * (frame.start + 2) for frame in frames(whole)]
    assert any((start // 8 - 2 + LENGTH_BYTES) % 64 == 56 for start in lengths[:-4])
    for bit in (*lengths, *range(0, 8 * (len(whole) - 128), stride)):
        if lies.is_revealed(whole, bit // 8, 64, is_last=True):
            path.write_bytes(lies.flipped(whole, *divmod(bit, 8)))
            try:
                assert read(tmp_path) == right, bit
            except CorruptionError as error:
                assert str(tmp_path) in str(error)  # noqa: PT017 - either outcome is right


# The limits in docs/reference/durability.md.


def test_damage_to_the_last_write_passes_for_a_torn_write_if_it_has_a_sector_of_zeros(tmp_path):
    last = Entry(0, 1, 2, b"value" + bytes(2 * SECTOR_BYTES))
    path = logs.make_log(tmp_path, [(logs.entries(1, 1), HardState(1, 1, 0)), ([last], None)])
    whole = path.read_bytes()
    assert not lies.is_revealed(whole, whole.index(b"value"), SECTOR_BYTES, is_last=True)
    path.write_bytes(lies.flipped(whole, whole.index(b"value"), 0))
    assert read_wal(tmp_path, logs.START).last_index == 1


def test_loss_of_the_last_segment_leaves_a_valid_wal(tmp_path):
    with logs.create(tmp_path, segment_bytes=200) as wal:
        wal.save(HardState(1, 1, 0), logs.entries(1, 5), must_sync=True)
        wal.save(HardState(1, 1, 5), logs.entries(6, 6), must_sync=True)
    list_segments(tmp_path)[-1].path.unlink()
    assert read_wal(tmp_path, logs.START).last_index == 5


@pytest.mark.parametrize("sim", [SNAPSHOTS], indirect=True, ids=["snapshots"])
def test_hard_state_of_a_snapshot_commits_no_entry_that_came_with_it(sim):
    victim = sim.followers[0]
    node, jobs = victim.server.node, []
    node.disk = SimpleNamespace(submit=jobs.append)
    snapshot = Snapshot(metadata=SnapshotMetadata(index=50, term=2))
    message = Message(entries=logs.entries(51, 52), snapshot=snapshot)
    node._append_snapshot(message, snapshot, HardState(2, 0, 52))
    appends = [job for job in jobs if isinstance(job, AppendJob)]
    assert [(len(job.entries), job.hard_state.commit) for job in appends] == [(0, 50), (2, 52)]


def test_torn_tail_is_cleared_although_the_first_start_failed_to_fsync(sim):
    victim = sim.followers[0]
    end = sim.disks.of[victim].wal.offset
    sim.crash(victim)
    image = victim.disk.image()
    segment = bytearray(image[FIRST_SEGMENT])
    beyond = end + 2 * SECTOR_BYTES  # a later sector of a write whose first ones were lost
    segment[beyond : beyond + 5] = b"stale"
    victim.disk.load(image | {FIRST_SEGMENT: bytes(segment)})

    def fail_once(action, name):
        victim.disk.error_rate = float(is_wal_fsync(action, name) and not victim.disk.errors)

    victim.disk.watchers.append(fail_once)
    sim.restart(victim)
    sim.settle()
    assert victim.disk.errors == 1
    assert b"stale" not in victim.disk.listings(WAL)[0][FIRST_SEGMENT.rpartition("/")[2]].durable
