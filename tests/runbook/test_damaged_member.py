"""A disk changes a bit in the database of a member that cannot repair itself."""

import os
import signal
from functools import partial

import pytest

from kvorum import Etcd
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.cluster import start_cluster
from tests.support.commands import etcdctl
from tests.support.ops_cli import FAILED, NOT_CHECKED, REFUSED, answer_of, kvorum
from tests.support.runbook.endpoints import at
from tests.support.runbook.writer import Writer
from tests.support.servers import free_port, start_server
from tests.support.storage.bbolt.damage import flip_after
from tests.support.waiting import wait_until

VALUES = {f"/app/{number}": f"balance of {number};" + "x" * 900 for number in range(10, 40)}


def fill(members):
    with Etcd([member.client_url for member in members]) as etcd:
        for key, value in VALUES.items():
            etcd.put(key, value)
    for member in members:  # a read catches up, and a hash waits for the commit
        assert member.request("/v3/kv/range", '{"key": "YQ=="}').status == 200
        assert member.request("/v3/maintenance/hash", "{}").status == 200


def database_of(member):
    return member.data_dir / "member/snap/db"


def bar_repair(member):
    """Make the next damage its second within a day."""
    database_of(member).with_name("db.repaired").touch()


def damage(member, number):
    bar_repair(member)
    flip_after(database_of(member), b"balance of %d" % number)
    done = etcdctl(
        f"--endpoints={member.client_url}", "--command-timeout=1s", "get", f"/app/{number}"
    )
    assert (done.returncode, done.stdout) == (1, ""), done.stderr
    assert member.metric("kvorum_db_damaged") == 1


def values_in(endpoints):
    with Etcd(endpoints) as etcd:
        return {key: etcd.get(key) for key in VALUES}


def replace(cluster, begin, index):
    """Start to replace a member that still runs. Return the run, and the new member's index."""
    urls = (f"--{kind}-url=http://127.0.0.1:{free_port()}" for kind in ("peer", "client"))
    run = begin("member", "replace", cluster.members[index].name, "--name=m4", *urls, at(cluster))
    return run, start_with_printed_flags(cluster, "kvorum", run.command_of("m4"))


@pytest.mark.extended
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_damaged_member_is_replaced_under_load(tmp_path, role):
    with (
        start_cluster() as cluster,
        Writer(cluster.endpoints, follow_members=True) as writer,
        background_runs(tmp_path) as begin,
    ):
        fill(cluster.members)
        index = (cluster.wait_leader() + (role == "follower")) % 3
        member = cluster.members[index]
        damage(member, 20)
        assert "less than a day ago" in member.wait_log("cannot repair the database")
        assert member.request("/readyz").status == 503
        assert values_in([member.client_url, *cluster.endpoints]) == VALUES
        doctor = kvorum("doctor", at(cluster))
        assert doctor.returncode == FAILED, doctor.stdout + doctor.stderr
        assert f"kvorum member replace {member.name}" in doctor.stdout

        run, new = replace(cluster, begin, index)
        run.wait_done()
        writer.wait_written(10)
        writer.close()
        others = [one for one in range(4) if one != index]
        cluster.wait_equal_hashes(others)
        assert not writer.missing(cluster.targets[new])
        assert values_in([cluster.members[new].client_url]) == VALUES


@pytest.mark.extended
def test_manual_replaces_a_damaged_member_on_its_own_machine(operator):
    cluster = operator.cluster
    operator.start_cluster()
    fill(cluster.members)
    bar_repair(cluster.members[2])
    cluster.restart(2)
    damage(cluster.members[2], 20)
    operator.open("operate/damaged-member.md", "Replace the member on its own machine")
    operator.run(code=FAILED)
    cluster.stop(2)
    operator.run(on="m3")
    replacement = operator.begin()
    new = operator.start_printed_member(replacement, "m3")
    operator.finish(replacement)
    assert values_in([cluster.members[new].client_url]) == VALUES


@pytest.mark.extended
def test_member_is_replaced_while_another_is_damaged_too(tmp_path):
    with start_cluster() as cluster, background_runs(tmp_path) as begin:
        fill(cluster.members)
        damage(cluster.members[0], 20)
        damage(cluster.members[1], 30)
        run, new = replace(cluster, begin, 0)
        run.wait_for_output("problems remain")
        assert values_in([cluster.members[new].client_url]) == VALUES
        listed = answer_of("member", "list", f"--endpoints={cluster.endpoints[2]}", code=FAILED)
        assert listed["problems"] == ["m2 has a damaged database"]


@pytest.mark.extended
def test_damaged_leader_is_relieved_so_that_a_new_member_gets_a_snapshot(tmp_path):
    flags = ["--snapshot-count=10", "--snapshot-catchup-entries=1"]
    with start_cluster(flags=flags) as cluster, background_runs(tmp_path) as begin:
        fill(cluster.members)
        leader = cluster.wait_leader()
        damage(cluster.members[leader], 20)
        run, new = replace(cluster, begin, (leader + 1) % 3)
        run.wait_for_output("problems remain")
        assert values_in([cluster.members[new].client_url]) == VALUES


@pytest.mark.extended
def test_damaged_member_that_the_cluster_needs_is_not_given_up():
    with start_cluster() as cluster:
        fill(cluster.members)
        cluster.stop(2)
        cluster.wait_leader(other_than=2)
        damage(cluster.members[0], 20)
        doctor = kvorum("doctor", at(cluster)).stdout
        assert ("Do not stop it" in doctor, "Stop it" in doctor) == (True, False), doctor
        damage(cluster.members[1], 30)
        new = ("--name=m4", f"--peer-url=http://127.0.0.1:{free_port()}")
        refused = kvorum("member", "replace", "m3", *new, at(cluster))
        assert refused.returncode == REFUSED, refused.stderr


@pytest.mark.extended
def test_backup_that_finds_damage_goes_on_with_another_member(tmp_path):
    with start_cluster() as cluster:
        fill(cluster.members)
        leader = cluster.members[cluster.wait_leader()]
        for follower in (member for member in cluster.members if member is not leader):
            wait_until(partial(follower.metric, "kvorum_db_last_scrub_timestamp_seconds"))
            bar_repair(follower)
            flip_after(database_of(follower), b"balance of 20")
        backup = kvorum("backup", "--once", at(cluster), f"--store={tmp_path}")
        assert backup.returncode == 0, backup.stderr
        assert f"taking a backup from {leader.name}" in backup.stderr


@pytest.mark.extended
@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (["doctor"], FAILED, "run `kvorum member replace m3"),
        (["defrag", "--cluster"], NOT_CHECKED, "m3 has a damaged database"),
    ],
)
def test_comparison_that_finds_damage_names_the_member(words, code, text):
    with start_cluster() as cluster:
        fill(cluster.members)
        member = cluster.members[2]
        wait_until(partial(member.metric, "kvorum_db_last_scrub_timestamp_seconds"))
        bar_repair(member)
        flip_after(database_of(member), b"balance of 20")
        done = kvorum(*words, at(cluster))
        output = done.stdout + done.stderr
        assert (done.returncode, text in output) == (code, True), output


def test_only_voter_gives_no_damaged_backup_and_recovers_by_a_compaction(tmp_path):
    with start_server() as member, Etcd([member.client_url]) as etcd:
        fill([member])
        damage(member, 20)
        endpoints, snapshot = f"--endpoints={member.client_url}", tmp_path / "snapshot.db"
        assert etcdctl(endpoints, "snapshot", "save", str(snapshot)).returncode
        assert not snapshot.exists()
        backup = kvorum("backup", "--once", endpoints, f"--store={tmp_path}")
        assert (backup.returncode, "damaged" in backup.stderr) == (FAILED, True), backup.stderr
        assert member.request("/readyz").status == 200

        etcd.put("/app/20", "new")
        assert etcdctl(endpoints, "compaction", str(2 + len(VALUES))).returncode == 0
        member.wait_log("the database is no longer damaged")
        assert kvorum("doctor", endpoints).returncode == 0


@pytest.mark.extended
def test_truncated_database_leaves_a_line_in_the_log():
    with start_server() as member:
        fill([member])
        os.truncate(database_of(member), 8192)
        etcdctl(f"--endpoints={member.client_url}", "--command-timeout=1s", "get", "/app/20")
        assert member.wait_exit() == -signal.SIGBUS
        assert "Fatal Python error: Bus error" in member.log_text()


def test_rescue_keeps_the_sound_keys_and_the_writes_in_the_wal(tmp_path):
    with start_server(extra_flags=["--backend-batch-interval=1h"]) as member:
        with Etcd([member.client_url]) as etcd:
            etcd.put("/app/20", "older")
            fill([member])
            etcd.put("/late", "only in the WAL")
        member.kill9()
        flip_after(database_of(member), b"balance of 20")
        words = ["restore", f"--from-data-dir={member.data_dir}", f"--data-dir={tmp_path / 'new'}"]
        refused = kvorum(*words)
        assert (refused.returncode, "--skip-check=damage" in refused.stderr) == (REFUSED, True)
        assert not (tmp_path / "new").exists()
        done = kvorum(*words, "--skip-check=damage")
        assert done.returncode == FAILED, done.stderr
        assert "lost: the key '/app/20', whose newest revision 13 is damaged" in done.stderr
        assert "a transaction there may take its other branch" in done.stderr
        member.data_dir = tmp_path / "new"
        member.start()
        member.wait_ready()
        assert values_in([member.client_url]) == VALUES | {"/app/20": None}
        with Etcd([member.client_url]) as etcd:
            assert etcd.get("/late") == "only in the WAL"
