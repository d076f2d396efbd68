"""A backup takes the cluster of most endpoints, whichever comes first."""

import asyncio
import shutil
import signal
import time
from contextlib import ExitStack
from itertools import permutations
from pathlib import Path

import pytest

from kvorum.client import Client
from kvorum.ops.backup.catalog.timeline import LATE_MS
from kvorum.ops.backup.full.endpoints import NoMajorityError, _has_member_at, fetch_own_cluster
from kvorum.ops.backup.full.twins import START_ERROR_S
from kvorum.proto.rpc_pb2 import LeaseGrantRequest
from tests.support.backups import backup_service, backups_of, newest_of
from tests.support.calls import Calls
from tests.support.cluster import start_cluster, start_member
from tests.support.ops_cli import DONE, FAILED, NOT_CHECKED, REFUSED, WRONG_USE, kvorum
from tests.support.params import extended
from tests.support.servers import free_port, start_server
from tests.support.waiting import wait_until

DOUBT_S = 4 * START_ERROR_S
"""A member's start time is known only to a few seconds: its clock is read to one, too."""


def outwait_doubt(seconds=DOUBT_S):
    until_s = time.monotonic() + seconds
    wait_until(lambda: time.monotonic() > until_s)


def put(target, **fields):
    with Calls(target) as calls:
        return calls.put(b"key", b"value", **fields).header.revision


def leave(cluster, way):
    """Make the first member a cluster of its own, at the same client URL."""
    cluster.move_leader(1)
    cluster.kill(0)
    member = cluster.members[0]
    # Out of the others' reach: it would tell them that they are removed.
    member.extra_flags.append(f"--listen-peer-urls=http://127.0.0.1:{free_port()}")
    if way == "empty":
        shutil.rmtree(member.data_dir)
        member.extra_flags.append(f"--initial-cluster=m1={cluster.advertised[0]}")
    else:
        member.extra_flags.append("--force-new-cluster")
    cluster.restart(0)


@pytest.mark.parametrize(
    ("kind", "way"),
    [("kvorum", "forced"), extended("kvorum", "empty"), extended("stock3.6", "forced")],
)
def test_backup_takes_the_majority_and_fails_if_a_member_has_left(kind, way, tmp_path):
    def back_up(*endpoints):
        at = f"--endpoints={','.join(endpoints)}"
        return kvorum("backup", "--once", f"--store={tmp_path}", at)

    async def check_every_order():
        for endpoints in permutations(cluster.endpoints):
            async with Client(endpoints) as client:
                view = await fetch_own_cluster(client)
            assert [member.name for member in view.members if member.status] == ["m2", "m3"]
        async with Client([left, left.replace("127.0.0.1", "localhost"), second]) as client:
            with pytest.raises(NoMajorityError):  # two URLs of one member count once
                await fetch_own_cluster(client)

    with start_cluster([kind] * 3) as cluster:
        left, second, _ = cluster.endpoints
        leave(cluster, way)
        revision = put(cluster.targets[1])
        asyncio.run(check_every_order())
        assert (back_up(left, second).returncode, backups_of(str(tmp_path))) == (REFUSED, [])
        done = back_up(*cluster.endpoints)
        assert (done.returncode, newest_of(str(tmp_path))) == (FAILED, revision)
        assert f"{left} belongs to another cluster" in done.stderr.splitlines()[-1]
        assert back_up(*cluster.endpoints[1:]).returncode == DONE


@pytest.mark.extended
def test_backup_of_a_majority_without_quorum_exits_with_4(tmp_path):
    with start_cluster(["kvorum"] * 5) as cluster:
        leave(cluster, "forced")
        cluster.kill(3)
        cluster.kill(4)
        at = f"--endpoints={','.join(cluster.endpoints)}"
        assert kvorum("backup", "--once", f"--store={tmp_path}", at).returncode == NOT_CHECKED
    assert [backup.member for backup in backups_of(str(tmp_path))] in (["m2"], ["m3"])


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_backup_with_a_password_takes_the_majority_beside_an_empty_member(kind, tmp_path):
    async def enable_auth():
        async with Client(cluster.endpoints) as client:
            await client.auth.user_add("root", "secret")
            await client.auth.user_grant_role("root", "root")
            await client.auth.enable()

    with start_cluster([kind] * 3) as cluster, start_member(kind) as empty:
        revision = put(cluster.targets[0])
        asyncio.run(enable_auth())
        words = "backup", "--once", f"--store={tmp_path}", "--user=root:secret"
        for endpoints in (
            [empty.client_url, *cluster.endpoints],
            [*cluster.endpoints, empty.client_url],
        ):
            done = kvorum(*words, f"--endpoints={','.join(endpoints)}")
            assert "belongs to another cluster" in done.stderr.splitlines()[-1], done.stderr
    assert [backup.revision for backup in backups_of(str(tmp_path))] == [revision] * 2


def test_service_stays_with_the_majority_when_the_first_endpoint_leaves(tmp_path):
    (store := tmp_path / "store").mkdir()
    with start_cluster() as cluster:
        at = f"--endpoints={','.join(cluster.endpoints)}"
        with backup_service(str(store), at, log=tmp_path / "log") as service:
            wait_until(lambda: backups_of(str(store)), "the full backup")
            leave(cluster, "empty")
            with Calls(cluster.targets[1]) as calls:
                revision = put(
                    cluster.targets[1], lease=calls.grant_call(LeaseGrantRequest(TTL=999)).ID
                )
            wait_until(lambda: newest_of(str(store)) == revision, "the segment")
            service.terminate()
            assert service.wait() == DONE, (tmp_path / "log").read_text()
    assert len({backup.lineage for backup in backups_of(str(store))}) == 1
    restored = kvorum("restore", f"--store={store}", f"--save-snapshot={tmp_path / 'restored.db'}")
    assert (restored.returncode, "before the TTL was recorded" in restored.stderr) == (DONE, False)


def test_service_reports_a_failure_until_one_cluster_has_the_majority(tmp_path):
    (store := tmp_path / "store").mkdir()
    with ExitStack() as stack:
        first, second = (stack.enter_context(start_server()) for _ in range(2))
        at, log = f"--endpoints={first.client_url},{second.client_url}", tmp_path / "log"
        stack.enter_context(backup_service(str(store), at, log=log))
        wait_until(lambda: "none has more than half" in log.read_text(), "the failure")
        assert not backups_of(str(store))
        first.kill9()
        revision = put(second.target)
        wait_until(lambda: newest_of(str(store)) == revision, "the backup")


@pytest.mark.extended
@pytest.mark.parametrize("way", ["empty", extended("forced")])
def test_service_returns_to_the_majority_after_only_another_cluster_responded(way, tmp_path):
    (store := tmp_path / "store").mkdir()
    with start_cluster() as cluster:
        leave(cluster, way)
        cluster.kill(1)
        cluster.kill(2)
        at = f"--endpoints={','.join(cluster.endpoints)}"
        with backup_service(str(store), at, log=tmp_path / "log"):
            wait_until(lambda: backups_of(str(store)), "the backup of the member that has left")
            cluster.restart(1, wait=False)
            cluster.restart(2)
            revision = put(cluster.targets[1])
            wait_until(lambda: newest_of(str(store)) == revision, "the majority's write")


@pytest.mark.extended
def test_service_leaves_a_copy_that_has_the_id_of_a_member(tmp_path):
    (store := tmp_path / "store").mkdir()
    with ExitStack() as stack:
        cluster = stack.enter_context(start_cluster())
        for index in range(3):
            cluster.kill(index)
        data_dir = shutil.copytree(cluster.members[0].data_dir, tmp_path / "copy")
        flags = ["--force-new-cluster"]
        copy = stack.enter_context(start_server(data_dir=data_dir, extra_flags=flags))
        at = f"--endpoints={','.join([*cluster.endpoints, copy.client_url])}"
        stack.enter_context(backup_service(str(store), at, log=tmp_path / "log"))
        wait_until(lambda: backups_of(str(store)), "the backup of the copy")
        for index in range(3):
            cluster.restart(index, wait=False)
        cluster.wait_healthy()
        revision = put(cluster.targets[1])
        wait_until(lambda: newest_of(str(store)) == revision, "the majority's write")


def test_service_keeps_its_watch_while_a_restart_causes_a_tie(tmp_path):
    (store := tmp_path / "store").mkdir()
    with start_cluster() as cluster, start_server() as other:
        cluster.move_leader(0)  # the service prefers a follower
        endpoints, log = [*cluster.endpoints[:2], other.client_url], tmp_path / "log"
        with backup_service(str(store), f"--endpoints={','.join(endpoints)}", log=log):
            wait_until(lambda: backups_of(str(store)), "the full backup")
            cluster.move_leader(1)
            cluster.kill(0)
            wait_until(lambda: "none has more than half" in log.read_text(), "the failure")
            revision = put(cluster.targets[1])
            wait_until(lambda: newest_of(str(store)) == revision, "the write during the tie")


@pytest.mark.extended
def test_service_that_starts_beside_a_dead_member_finds_the_others(tmp_path):
    (store := tmp_path / "store").mkdir()
    with start_cluster(["kvorum"] * 3) as cluster:
        own = f"--endpoints={cluster.endpoints[0]}"
        assert kvorum("backup", "--once", own, f"--store={store}").returncode == DONE
        cluster.move_leader(1)
        cluster.kill(0)
        with backup_service(str(store), own, log=tmp_path / "log"):
            revision = put(cluster.targets[1])
            wait_until(lambda: newest_of(str(store)) == revision, (tmp_path / "log").read_text)
    assert len({one.lineage for one in backups_of(str(store))}) == 1


@pytest.mark.extended
@pytest.mark.parametrize("flag", ["--store", "--secondary-store"])
def test_service_whose_member_is_down_adopts_no_other_cluster_of_its_stores(flag, tmp_path):
    used, empty, log, port = tmp_path / "used", tmp_path / "empty", tmp_path / "log", free_port()
    used.mkdir(), empty.mkdir()
    primary, flags = (used, []) if flag == "--store" else (empty, [f"{flag}={used}"])
    with start_member("stock3.6") as other:
        done = kvorum("backup", "--once", f"--endpoints={other.target}", f"--store={used}")
        assert done.returncode == DONE
        (foreign,) = backups_of(str(used))
        with backup_service(str(primary), f"--endpoints=127.0.0.1:{port}", *flags, log=log):
            wait_until(lambda: "refused" in log.read_text(), log.read_text)
            with start_server("stock3.6", client_port=port):
                wait_until(lambda: "stored " in log.read_text(), log.read_text)
    (new,) = (one for one in backups_of(str(primary)) if one.directory != foreign.directory)
    assert new.cluster_id != foreign.cluster_id


@pytest.mark.parametrize(
    ("url", "is_here"),
    [
        ("https://127.0.0.2:2379", True),
        ("https://localhost:2379", True),
        ("https://127.0.0.1:22379", False),
        ("https://192.0.2.1:2379", False),
        ("https://[2001:db8::1]:2379", False),
    ],
)
def test_member_of_a_backup_is_here_if_it_has_an_own_address_and_the_port(url, is_here):
    assert _has_member_at([url], "https://127.0.0.1:2379") == is_here


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
def test_twin_is_refused_until_it_has_outlived_the_original(kind, tmp_path):
    def back_up(member):
        return kvorum("backup", "--once", f"--store={store}", f"--endpoints={member.target}")

    (store := tmp_path / "store").mkdir()
    peer_url = "http://10.0.0.1:2380"
    flags = "--name=m1", f"--initial-cluster=m1={peer_url}"
    flags += (f"--initial-advertise-peer-urls={peer_url}",)
    with start_member(kind, *flags) as live, start_member(kind, *flags) as twin:
        outwait_doubt()
        put(live.target)
        assert back_up(live).returncode == DONE
        assert "another cluster with the same ID" in back_up(twin).stderr
        with backup_service(str(store), f"--endpoints={twin.target}", log=tmp_path / "log") as run:
            assert run.wait() == REFUSED
        assert len(backups_of(str(store))) == 1
        twin.stop()
        twin.start()
        twin.wait_ready()
        assert back_up(twin).returncode == DONE  # it may be the original, after lost disks
        assert back_up(live).returncode == DONE  # which a twin's lineage does not keep out
    first, second, third = (one.lineage for one in backups_of(str(store)))
    assert first == third != second


@pytest.mark.extended
def test_copy_that_backs_up_first_does_not_lock_out_the_restarted_original(tmp_path):
    def back_up(member):
        done = kvorum("backup", "--once", f"--store={store}", f"--endpoints={member.target}")
        assert done.returncode == DONE, done.stderr

    (store := tmp_path / "store").mkdir()
    with start_member("stock3.6") as live, start_member("stock3.6") as copy:
        put(live.target)
        back_up(live)
        live.stop(), copy.stop()
        shutil.rmtree(copy.data_dir)
        shutil.copytree(live.data_dir, copy.data_dir)
        for member in (live, copy):
            member.start()
            member.wait_ready()
            with Calls(member.target) as calls:
                calls.put(b"owner", member.target.encode())
        outwait_doubt()
        back_up(copy)
        back_up(live)
    first, second, third = (one.lineage for one in backups_of(str(store)))
    assert first == second != third
    restore = kvorum("restore", f"--store={store}", f"--data-dir={tmp_path / 'new'}", "--dry-run")
    assert (restore.returncode, "--lineage" in restore.stderr) == (WRONG_USE, True)


def unread_bytes(server):
    """Return the most that a client of the server has received, and not read."""
    sockets = map(str.split, Path("/proc/net/tcp").read_text().splitlines()[1:])
    port = f":{server.client_port:04X}"
    queues = [queue for _, _, remote, _, queue, *_ in sockets if remote.endswith(port)]
    return max((int(queue.partition(":")[2], 16) for queue in queues), default=0)


@pytest.mark.extended
@pytest.mark.parametrize("is_killed", [False, True], ids=["runs on", "is killed"])
def test_service_does_not_take_its_own_late_changes_for_a_twin(tmp_path, is_killed):
    (store := tmp_path / "store").mkdir()
    flags = ["--incremental-max-bytes=1"] * is_killed  # a segment for each late change
    with (
        start_server() as server,
        backup_service(
            str(store), f"--endpoints={server.target}", *flags, log=tmp_path / "log"
        ) as run,
    ):
        wait_until(lambda: backups_of(str(store)))
        revision = put(server.target)
        wait_until(lambda: newest_of(str(store)) == revision)
        run.send_signal(signal.SIGSTOP)
        try:
            with Calls(server.target) as calls:
                for _ in range(5):  # they wait in the socket, and get the time of their arrival
                    calls.put(b"key", bytes(4000))
            wait_until(lambda: unread_bytes(server) >= 5 * 4000, "the member has sent its batch")
            server.kill9()
            shutil.rmtree(server.data_dir)
            server.restart()
            outwait_doubt(LATE_MS / 1000 if is_killed else DOUBT_S)
        finally:
            run.send_signal(signal.SIGCONT)
        wait_until(lambda: run.poll() is not None or len(backups_of(str(store))) == 2)
        assert run.poll() is None, (tmp_path / "log").read_text()
        if is_killed:
            run.terminate()
            run.wait()
            old, new = backups_of(str(store))
            assert old.newest == revision + 5
            shutil.rmtree(store / new.directory)  # as if it had not got that far
            done = kvorum("backup", "--once", f"--store={store}", f"--endpoints={server.target}")
            assert done.returncode == DONE, done.stderr
