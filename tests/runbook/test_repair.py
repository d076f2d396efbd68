"""Damaged processes repair themselves: beside other releases, and under an API server."""

import itertools
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from kvorum.storage.backend import Backend
from kvorum.storage.buckets import KEY
from tests.runbook.test_damaged_member import VALUES, database_of, fill, values_in
from tests.support.certificates import Certificates
from tests.support.cluster import command_of, start_cluster
from tests.support.commands import etcdctl
from tests.support.kubernetes.control_plane import ControlPlane
from tests.support.ops_cli import FAILED, kvorum
from tests.support.params import extended
from tests.support.releases import LAST_RELEASE, TODAY
from tests.support.runbook.endpoints import at
from tests.support.runbook.writer import Writer
from tests.support.servers import free_port
from tests.support.storage.bbolt.damage import flip_after
from tests.support.waiting import wait_until

REPAIRED = "replaced the damaged database with a peer's"
CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"


def damage(*members):
    """Flip a bit in another row of each, and have a read meet it."""
    for number, member in enumerate(members, 20):
        flip_after(database_of(member), b"balance of %d" % number)
    for member in members:
        with suppress(OSError):  # a peer's request for a copy may have been first
            member.request("/v3/kv/range", '{"key": "Lw==", "range_end": "L2I="}')


def wait_repaired(cluster, index):
    cluster.members[index].wait_log(REPAIRED)
    cluster.wait_healthy(index)
    assert values_in([cluster.endpoints[index]]) == VALUES


@pytest.mark.parametrize("third", ["stock3.6", extended("0.10.0")])
def test_member_repairs_itself_beside_another_release_and_stock_starts_on_it(third):
    kinds = ["kvorum3.6", "kvorum3.6", third if third.startswith("stock") else "kvorum3.6"]
    with start_cluster(kinds) as cluster, Writer(cluster.endpoints) as writer:
        if third == "0.10.0":  # the last step of a rolling upgrade is still to come
            for index, release in enumerate((TODAY, TODAY, LAST_RELEASE.extract())):
                cluster.members[index].env = release.variables
                cluster.restart(index)
        member = cluster.members[0]
        fill(cluster.members)
        damage(member)
        wait_repaired(cluster, 0)
        doctor = kvorum("doctor", at(cluster)).stdout
        assert f"m1 replaced its damaged database {database_of(member)} with" in doctor
        writer.wait_written(10)
        writer.close()
        cluster.kill(0)
        member.command = command_of("stock3.6")[0]
        member.extra_flags.remove("--emulated-version=3.6")
        cluster.restart(0)
        cluster.wait_equal_hashes()
        assert not writer.missing(cluster.targets[0])


@pytest.mark.extended
def test_member_that_waits_for_a_copy_is_live_and_doctor_advises_no_replacement():
    with start_cluster(["kvorum3.6", "stock3.6", "stock3.6"]) as cluster:
        fill(cluster.members)
        member = cluster.members[0]
        cluster.stop(0)
        flip_after(database_of(member), b"balance of 20")
        cluster.restart(0, wait=False)
        assert "it is stock etcd" in member.wait_log("cannot repair the database")
        assert [member.request(path).status for path in ("/livez", "/readyz")] == [200, 503]
        doctor = kvorum("doctor", at(cluster))
        assert (doctor.returncode, "repairing" in doctor.stdout) == (FAILED, True), doctor.stdout
        assert "replace" not in doctor.stdout.lower()
        assert member.terminate() == -signal.SIGTERM


@pytest.mark.extended
def test_corrupt_alarm_is_cleared_by_a_repair():
    with start_cluster(flags=["--corrupt-check-time=1s", "--snapshot-count=10"]) as cluster:
        fill(cluster.members)
        cluster.move_leader(0)
        member = cluster.members[2]
        cluster.stop(2)
        change_value(member, b"/app/20")
        cluster.restart(2, wait=False)
        wait_until(lambda: "CORRUPT" in str(cluster.status(0).errors), "there is no alarm")
        cluster.stop(2)
        database_of(member).rename(cluster.folder / "kept")
        cluster.restart(2, wait=False)
        member.wait_log(REPAIRED)
        assert etcdctl(at(cluster), "alarm", "disarm").returncode == 0
        wait_repaired(cluster, 2)
        cluster.wait_equal_hashes()


def change_value(member, key):
    """Leave a wrong value with a right checksum, which only a hash comparison finds."""
    with Backend.open(database_of(member)) as database:
        for row, stored in database.range(KEY, b"", None):
            if key in stored:
                database.put(KEY, row, stored.replace(b"balance", b"BALANCE"))


def create_until(done, plane):
    """Return the names of the ConfigMaps that the API server has acknowledged."""
    names = []
    numbers = itertools.count()
    while not done.is_set():
        body = {"metadata": {"name": (name := f"load-{next(numbers)}")}}
        with plane.open("POST", CONFIG_MAPS, body) as response:
            response.read()
            names += [name] * (response.status < 300)
    return names


@pytest.mark.extended
def test_follower_leader_and_two_members_are_repaired_under_an_api_server(tmp_path):
    certificates = Certificates(tmp_path / "pki")
    own, ca, ports = certificates.pair("member"), certificates.ca, [free_port() for _ in range(3)]
    flags = [
        f"--{side}{flag}"
        for side in ("", "peer-")
        for flag in (f"cert-file={own.cert}", f"key-file={own.key}", f"trusted-ca-file={ca}")
    ]
    flags += ["--client-cert-auth", "--peer-client-cert-auth"]
    secure = [f"https://127.0.0.1:{port}" for port in ports]
    with ExitStack() as stack:
        cluster = stack.enter_context(start_cluster(flags=flags, peer_scheme="https"))
        for index, member in enumerate(cluster.members):  # the test itself uses the plain port
            member.extra_flags.append(f"--listen-client-urls={member.client_url},{secure[index]}")
            cluster.restart(index)
        files = f"--etcd-cafile={ca}", f"--etcd-certfile={own.cert}", f"--etcd-keyfile={own.key}"
        plane = ControlPlane(tmp_path, [f"--etcd-servers={','.join(secure)}", *files])
        stack.callback(plane.stop)
        plane.start_api_server()
        done, threads = threading.Event(), stack.enter_context(ThreadPoolExecutor())
        stack.callback(done.set)
        load, pids = threads.submit(create_until, done, plane), [m.pid for m in cluster.members]
        for offsets in ([1], [0], [0, 1]):
            fill(cluster.members)
            leader = cluster.wait_leader()
            victims = [cluster.members[(leader + offset) % 3] for offset in offsets]
            markers = [database_of(member).with_name("db.repaired") for member in victims]
            for marker in markers:  # as if a day had passed
                marker.unlink(missing_ok=True)
            damage(*victims)
            wait_until(lambda markers=markers: all(one.exists() for one in markers))
            cluster.wait_healthy()
            assert all(values_in([url]) == VALUES for url in cluster.endpoints)
        done.set()
        created = {*load.result()}
        stored = {item["metadata"]["name"] for item in plane.get(CONFIG_MAPS)["items"]}
        assert created
        assert stored >= created
        assert [member.pid for member in cluster.members] == pids
        plane.stop()
        cluster.wait_equal_hashes()
