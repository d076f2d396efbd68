"""Power cuts at any moment, on good disks and on bad ones: what was acknowledged is there.

Members write to a watched disk. Its record says what the disk may have held at each moment, and a
member starts on many such images: 10 of each load, and 250 in `make soak`.
"""

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from kvorum.proto.rpc_pb2 import DefragmentRequest
from tests.robustness.power_loss import small_segments
from tests.robustness.power_loss.checking import bad_images
from tests.robustness.power_loss.loads import ANSWER_S, KEYS, Promises, Writers
from tests.robustness.power_loss.starting import value_of
from tests.robustness.power_loss.watched_disk import WatchedDisk
from tests.support.calls import Calls
from tests.support.cluster import Cluster
from tests.support.params import extended
from tests.support.servers import Server, under_test_is_stock
from tests.support.waiting import wait_until

PUTS_A_ROUND = 100
COMPACT_BEHIND = 50
SNAPSHOT_COUNT = 30
FLAGS = [
    f"--snapshot-count={SNAPSHOT_COUNT}",
    "--experimental-snapshot-catchup-entries=5",
    "--max-snapshots=2",
    "--max-wals=2",
    "--backend-batch-interval=20ms",
]
SHORT_AND_LONG = pytest.mark.parametrize(
    ("rounds", "images"), [(2, 10), pytest.param(5, 250, marks=pytest.mark.soak)]
)

pytestmark = [
    pytest.mark.skipif(under_test_is_stock(), reason="Go makes its system calls without the libc"),
]


@pytest.fixture
def disk(tmp_path: Path) -> WatchedDisk:
    return WatchedDisk.made_in(tmp_path)


@contextlib.contextmanager
def watched_cluster(disk: WatchedDisk, count: int = 1) -> Iterator[Cluster]:
    """`count` members, the last of which is on the disk."""
    with contextlib.closing(Cluster(disk.base, ["kvorum"] * count)) as cluster:
        for _ in range(count):
            cluster.add_server("kvorum", flags=FLAGS)
        watched = cluster.members[-1]
        watched.command = [sys.executable, small_segments.__file__]
        watched.data_dir = disk.folder / "data"
        watched.env = disk.environment()
        cluster.start()
        cluster.wait_healthy()
        yield cluster


def bad_starts(cluster: Cluster, promises: Promises, images: int, **settings: object) -> list[str]:
    """Stop the watched member, and start it on what power cuts would have left."""
    member = cluster.members[-1]
    member.stop()
    settings |= {
        "name": member.name,
        "initial_advertise_peer_urls": (member.peer_url,),
        "initial_cluster": cluster.initial_cluster,
        "snapshot_count": SNAPSHOT_COUNT,
    }
    return list(bad_images(promises, member.data_dir, settings, images))


def check_starts(cluster: Cluster, promises: Promises, images: int, **settings: object) -> None:
    bad = bad_starts(cluster, promises, images, **settings)
    assert not bad, "\n".join(bad)


def tidy_up(calls: Calls, revision: int) -> grpc.Future:
    """Compact, and begin a defragmentation."""
    with contextlib.suppress(grpc.RpcError):
        calls.compact(max(1, revision - COMPACT_BEHIND))
    defragment = calls.channel.unary_unary(
        "/etcdserverpb.Maintenance/Defragment",
        request_serializer=DefragmentRequest.SerializeToString,
    )
    return defragment.future(DefragmentRequest(), timeout=ANSWER_S)


@SHORT_AND_LONG
@pytest.mark.parametrize(
    ("fault", "files"),
    [
        ("none", ""),
        ("write-short", "/wal/"),
        pytest.param("flush-slow", "", marks=pytest.mark.soak),
    ],
)
def test_power_loss_keeps_acknowledged_writes(
    disk: WatchedDisk, fault: str, files: str, rounds: int, images: int
) -> None:
    promises = Promises(disk)
    disk.begin(fault, files)
    with watched_cluster(disk) as cluster:
        target = cluster.targets[0]
        with Writers(target, promises) as writers, Calls(target) as calls:
            for _ in range(rounds):
                writers.wait_more(PUTS_A_ROUND)
                tidy_up(calls, promises.puts[-1].revision).result()
        check_starts(cluster, promises, images)


@SHORT_AND_LONG
@pytest.mark.parametrize(
    ("fault", "files"),
    [
        extended("dies", ""),
        ("flush-fails-once", "/wal/"),
        ("flush-fails-once", "/snap/db$"),  # not the saved index: a member goes on without it
        ("full", ""),
        pytest.param("flush-fails", "", marks=pytest.mark.soak),
    ],
)
def test_power_loss_after_restarts_keeps_acknowledged_writes(
    disk: WatchedDisk, fault: str, files: str, rounds: int, images: int
) -> None:
    """The fault ends the member. The next start must not take what it reads for written."""
    promises = Promises(disk)
    with watched_cluster(disk) as cluster:
        (member,) = cluster.members
        with Writers(member.target, promises) as writers, Calls(member.target) as calls:
            for _ in range(rounds):
                writers.wait_more(PUTS_A_ROUND)
                tidy_up(calls, promises.puts[-1].revision)
                disk.begin(fault, files)
                assert member.wait_exit() != 0
                disk.end(fault)
                member.restart()
        check_starts(cluster, promises, images)


@SHORT_AND_LONG
def test_power_loss_during_snapshot_install_keeps_acknowledged_writes(
    disk: WatchedDisk, rounds: int, images: int
) -> None:
    """With one of three members down nothing is acknowledged that the follower has not stored."""
    promises = Promises(disk)
    with watched_cluster(disk, 3) as cluster:
        follower = cluster.members[2]
        for turn in range(1, rounds + 1):
            # A leader keeps its log for half a minute after it has sent its database.
            leader, other = turn % 2, 1 - turn % 2
            cluster.move_leader(leader)
            with Calls(cluster.targets[leader]) as calls:
                disk.begin("dies")
                calls.put(b"0", value_of(turn))
                follower.wait_exit()
                disk.end("dies")
                put_until_log_is_cut(cluster.members[leader], calls, turn)
                cluster.restart(2)
                cluster.kill(other)
                for number in range(KEYS):
                    promises.put(calls, b"%d" % number, turn)
            wait_until(lambda turn=turn: follower.log_text().count("applied snapshot") == turn)
            cluster.restart(other)
        check_starts(cluster, promises, images, force_new_cluster=True)


def put_until_log_is_cut(leader: Server, calls: Calls, turn: int) -> None:
    """Twice: the second time all is gone that the leader had when this began."""

    def cuts() -> int:
        return leader.log_text().count("compacted Raft logs")

    before = cuts()
    while cuts() < before + 2:
        calls.put(b"0", value_of(turn))


@pytest.mark.parametrize("images", [20, pytest.param(250, marks=pytest.mark.soak)])
def test_power_loss_during_bootstrap_is_recoverable(disk: WatchedDisk, images: int) -> None:
    with watched_cluster(disk) as cluster:
        check_starts(cluster, Promises(disk), images)


def test_power_loss_check_detects_missing_fsync(disk: WatchedDisk) -> None:
    """The test of these tests: a log that is not flushed is a log with holes."""
    promises = Promises(disk)
    disk.begin("flush-ignored", "/wal/")
    with watched_cluster(disk) as cluster:
        with Writers(cluster.targets[0], promises) as writers:
            writers.wait_more(4 * PUTS_A_ROUND)
        assert len(bad_starts(cluster, promises, 20)) > 5
