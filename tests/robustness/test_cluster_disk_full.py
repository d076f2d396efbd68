"""A full disk on one member: it stops and says why, the others go on, and it comes back.

Clients and watches are at work all the while, and are checked as in every round.
"""

import contextlib
import random
import resource
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from tests.support.calls import Calls
from tests.support.clients import put_for_sure
from tests.support.cluster import Cluster, start_cluster
from tests.support.params import extended
from tests.support.robustness.crowd import Crowd
from tests.support.robustness.rounds import ANSWERS_MIN, run_round, wait_answers
from tests.support.small_disk import small_disk
from tests.support.waiting import wait_until

MIB = 1024 * 1024
FILE_BYTES_MAX = 96 * MIB
"""More than a log's segment, which is made in its full size of 64 MB at once."""
DISK_BYTES = 400 * MIB
VALUE = b"v" * 500_000
WRITES_MAX = 600
END_S = 30.0
FULL = 2
OTHERS = [0, 1]


def limit_files(cluster: Cluster) -> None:
    """No file of the member may grow beyond what it is allowed; that ends like a full disk."""
    limit = f"--fsize={FILE_BYTES_MAX}:{resource.RLIM_INFINITY}"
    subprocess.run(["prlimit", limit, f"--pid={cluster.members[FULL].pid}"], check=True)


def use_up(folder: Path) -> Path:
    """Somebody else takes all the room that is left. Returns their file."""
    other = folder / "other"
    with contextlib.suppress(OSError), other.open("wb", buffering=0) as file:
        while file.write(bytes(MIB)):
            pass
    return other


def fill(cluster: Cluster, make_room: Callable[[], None], crowd: Crowd) -> None:
    """Write until the member has stopped, and then let the others go on without it."""
    member = cluster.members[FULL]
    with Calls(cluster.targets[OTHERS[0]]) as calls:
        for number in range(WRITES_MAX):
            put_for_sure(calls, b"big/%d" % number, VALUE)
            if member.returncode is not None:
                break
    wait_until(lambda: member.returncode is not None, "the full member still runs", timeout_s=END_S)
    assert member.returncode != 0
    assert "disk space or repair the disk" in member.log_text()
    wait_answers(crowd, crowd.answered() + ANSWERS_MIN)
    make_room()
    cluster.restart(FULL, wait=False)


def check(cluster: Cluster, make_room: Callable[[], None]) -> None:
    run_round(cluster, 0, partial(fill, cluster, make_room), random.Random(1))


@pytest.mark.parametrize("is_leader", [True, extended(False)], ids=["leader", "follower"])
def test_full_disk_stops_member_and_cluster_continues(is_leader: bool, tmp_path: Path) -> None:
    with small_disk(tmp_path, DISK_BYTES) as disk:
        own = [f"--data-dir={disk}/data"]
        with start_cluster(flags_of=lambda index, _: own if index == FULL else []) as cluster:
            # Before: the first thing that a new leader writes may be too much.
            cluster.move_leader(FULL if is_leader else OTHERS[0])
            other = use_up(disk)
            check(cluster, other.unlink)


@pytest.mark.parametrize(
    "is_leader",
    [
        pytest.param(True, marks=pytest.mark.soak, id="leader"),
        pytest.param(False, marks=pytest.mark.extended, id="follower"),
    ],
)
def test_file_size_limit_stops_member_and_cluster_continues(is_leader: bool) -> None:
    """As above where no file system can be mounted, and slower: its files have to grow first."""
    with start_cluster() as cluster:
        limit_files(cluster)
        cluster.move_leader(FULL if is_leader else OTHERS[0])
        check(cluster, lambda: None)  # the limit ends with the process
