"""Every source gives a cluster that works, whatever has happened to the cluster before."""

import os
import shlex
import shutil
import subprocess
import sysconfig
from contextlib import ExitStack, closing

import pytest

from kvorum.datadir.amend import read_revision
from kvorum.datadir.baseline import read_baseline
from kvorum.ops.pod import new_cluster, volume
from kvorum.ops.pod.settings import PodSettings
from kvorum.proto import rpc_pb2 as rpc
from tests.runbook.test_restore_revisions import EVERYTHING, back_up, fill
from tests.support.backups import backup_service, backups_of, keys_in, newest_of
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster, start_member
from tests.support.commands import output_of
from tests.support.ops.pod.model import release_in
from tests.support.ops_cli import FAILED, KVORUM, WRONG_USE, answer_of, kvorum
from tests.support.params import extended
from tests.support.waiting import wait_until

SOURCES = "store", "snapshot", "stock3.6", "database", "directories", "survivor"
"""`stock3.6` is a snapshot of that server."""
EVENTS = "none", "restore", "recovery", "members", "alarm"
QUICK = {("snapshot", "recovery"), ("store", "members"), ("database", "alarm")}


def add_member(cluster):
    index = cluster.add_server(cluster.kinds[0], state="existing")
    at, url = f"--endpoints={cluster.targets[0]}", cluster.members[index].peer_url
    output_of(at, "member", "add", "m2", f"--peer-urls={url}")
    cluster.start(index)
    cluster.wait_healthy()


def raise_nospace(cluster):
    member_id = cluster.status(0).header.member_id
    with Calls(cluster.targets[0]) as calls:
        action = rpc.AlarmRequest.ACTIVATE
        calls.alarm_call(rpc.AlarmRequest(action=action, memberID=member_id, alarm=rpc.NOSPACE))


def save(source, cluster, kept):
    """Keep a source in the directory `kept`, and return its flags."""
    if source == "store":
        voters = len(cluster.members)
        wait_until(lambda: [one.member_count for one in backups_of(str(kept))][-1:] == [voters])
        return [f"--store={kept}"]
    if source in {"snapshot", "stock3.6"}:
        output_of(f"--endpoints={cluster.targets[0]}", "snapshot", "save", str(kept / "db"))
        return [f"--store={kept / 'db'}"]
    for index, member in enumerate(cluster.members):
        (cluster.stop if source == "database" else cluster.kill)(index)
        shutil.copytree(member.data_dir, kept / member.name)
    cluster.start()
    if source == "database":
        return [f"--store={kept / 'm1/member/snap/db'}", "--skip-check=checksum"]
    return [f"--from-data-dir={kept / member.name}" for member in cluster.members]


def wipe(cluster):
    for index, member in enumerate(cluster.members):
        cluster.kill(index)
        shutil.rmtree(member.data_dir)


def restore(cluster, flags):
    """The members' directories are in `cluster.folder`, under their names."""
    wipe(cluster)
    words = "restore", *flags, f"--data-dir={cluster.folder}", "--all-members", "--kubernetes"
    done = kvorum(*words, typed="\n" * 6)
    assert done.returncode == 0, done.stderr
    cluster.start()


def recover(cluster, data_dir):
    copy = shutil.copytree(data_dir, cluster.folder / "survivor")
    wipe(cluster)
    answer_of("recover-quorum", f"--data-dir={copy.rename(cluster.members[0].data_dir)}")
    del cluster.members[1:], cluster.advertised[1:]
    cluster.start()


@pytest.mark.parametrize(
    ("source", "event"),
    [
        (source, event) if (source, event) in QUICK else extended(source, event)
        for source in SOURCES
        for event in EVENTS
    ],
)
def test_each_source_after_each_event_gives_a_working_cluster(source, event, tmp_path):
    (kept := tmp_path / "kept").mkdir()
    with start_cluster([source if source == "stock3.6" else "kvorum"]) as cluster:
        first = cluster.members[0]
        output_of(f"--endpoints={first.target}", "defrag")  # it commits the bootstrap
        seen = fill(first, b"saved")
        with ExitStack() as stack:
            if event == "alarm":
                raise_nospace(cluster)
            if source == "store":
                at, log = f"--endpoints={first.client_url}", tmp_path / "log"
                stack.enter_context(backup_service(str(kept), at, log=log))
                wait_until(lambda: newest_of(str(kept)) == seen)
            if event == "members":
                add_member(cluster)
            flags = save(source, cluster, kept)
        if event == "restore":
            restore(cluster, flags)
        elif event == "recovery":
            cluster.kill(0)
            recover(cluster, first.data_dir)
        cluster.wait_leader()
        if event != "alarm":
            seen = fill(first, b"lost")

        if source == "survivor":
            recover(cluster, kept / "m1")
        else:
            restore(cluster, flags)
        cluster.wait_healthy()
        with Calls(cluster.targets[-1]) as calls:
            assert [one.key for one in calls.get(*EVERYTHING).kvs] == [
                b"saved%d" % n for n in range(5)
            ]
            assert seen < calls.put(b"new").header.revision < 10**14
            listed = calls.member_list_call(rpc.MemberListRequest()).members
            assert {(one.name, *one.peerURLs) for one in listed} == {
                (one.name, one.peer_url) for one in cluster.members
            }
            request = rpc.WatchCreateRequest(key=b"new", start_revision=seen + 1)
            answer = next(one for one in calls.watch(request) if one.events or one.canceled)
            assert answer.compact_revision > seen


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory):
    path = tmp_path_factory.mktemp("snapshot") / "a backup.db"
    with start_member("kvorum") as member:
        fill(member, b"saved")
        output_of(f"--endpoints={member.target}", "snapshot", "save", str(path))
    return path


def printed_commands(text):
    return [shlex.split(line.partition("kvorum ")[2]) for line in text.splitlines()]


def test_commands_for_each_machine_make_one_cluster_of_a_file(snapshot, tmp_path):
    with closing(Cluster(tmp_path, [])) as cluster:
        members = [cluster.members[cluster.add_server("kvorum")] for _ in range(2)]
        asked = kvorum(
            *("restore", f"--store={snapshot}", f"--data-dir={tmp_path / 'new'}", "--name=m1"),
            f"--initial-cluster={cluster.initial_cluster}",
            f"--initial-advertise-peer-urls={members[0].peer_url}",
        )
        assert asked.returncode == WRONG_USE
        for member, words in zip(members, printed_commands(asked.stderr)[-2:], strict=True):
            answer_of(*words)
            (tmp_path / "new").rename(member.data_dir)
        cluster.start()
        cluster.wait_healthy()
        assert fill(members[1], b"new") > 10**13


def test_next_step_of_a_saved_snapshot_restores_it(snapshot, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = kvorum("restore", f"--store={snapshot}", "--to-revision=4", "--save-snapshot=a file")
    (created,) = answer_of(*printed_commands(done.stderr)[-1])["created"]
    assert max(keys_in(tmp_path / created / "member/snap/db")) == b"saved2"
    assert snapshot.exists()


def test_name_alone_takes_the_members_of_the_source(tmp_path):
    (store := tmp_path / "store").mkdir()
    with start_cluster(["kvorum"]) as cluster:
        back_up(cluster.members[0], store)
    done = kvorum("restore", f"--store={store}", f"--data-dir={tmp_path / 'new'}", "--name=m1")
    assert (done.returncode, cluster.initial_cluster in done.stderr) == (0, True), done.stderr


@pytest.mark.parametrize(
    ("flags", "code", "told"),
    [
        (["--skip-check=checksum"], FAILED, "SHA-256 mismatch"),
        (["--to-time=2026-01-01T00:00:00Z"], WRONG_USE, "has no timestamps"),
        (["--lineage=a"], WRONG_USE, "are for a backup store"),
    ],
)
def test_damaged_file_or_wrong_flag_stops_before_the_first_prompt(
    snapshot, tmp_path, flags, code, told
):
    (path := tmp_path / "db").write_bytes(snapshot.read_bytes().replace(b"saved1", b"saved!"))
    words = "restore", f"--store={path}", f"--data-dir={tmp_path / 'new'}", "--kubernetes"
    done = kvorum(*words, *flags, typed="\n" * 6)
    assert (done.returncode, told in done.stderr, "1/7" in done.stderr) == (code, True, False)
    assert [*tmp_path.iterdir()] == [path]


def test_checklist_keeps_the_full_backup_and_fetches_the_newer_segments(tmp_path):
    (store := tmp_path / "store").mkdir()
    words = "restore", f"--store={store}", f"--data-dir={tmp_path / 'new'}", "--kubernetes"
    output = tmp_path / "output"
    with ExitStack() as stack:
        member = stack.enter_context(start_member("kvorum"))
        with backup_service(str(store), f"--endpoints={member.client_url}", log=tmp_path / "log"):
            wait_until(lambda: newest_of(str(store)))
            early = fill(member, b"early")
            wait_until(lambda: newest_of(str(store)) == early)
            file = stack.enter_context(output.open("wb"))
            process = stack.enter_context(
                subprocess.Popen([*KVORUM, *words], stdin=subprocess.PIPE, stdout=file, stderr=file)
            )
            wait_until(lambda: "1/7" in output.read_text(), output.read_text)
            fetched = [*store.glob("*/*.zst")]
            late = fill(member, b"late")
            wait_until(lambda: newest_of(str(store)) == late)
        for path in fetched:  # a second fetch would fail
            path.write_bytes(bytes(path.stat().st_size))
        answer_of("restore", f"--from-data-dir={stopped(member)}", f"--data-dir={tmp_path / 'old'}")
        process.communicate(b"\n" * 6)
    assert process.returncode == 0, output.read_text()
    new, old = (tmp_path / name / "member/snap/db" for name in ("new", "old"))
    assert len(keys_in(new).keys() - {b""}) == 10
    assert read_revision(new) > read_revision(old), "the bump is from before the prompts"


def stopped(member):
    member.terminate()
    return member.data_dir


async def test_charts_first_pod_restores_a_file_without_its_alarm(tmp_path, monkeypatch):
    with start_cluster(["kvorum"]) as cluster:
        fill(cluster.members[0], b"saved")
        raise_nospace(cluster)
        command = ["kvorum", "restore", *save("snapshot", cluster, tmp_path)]
    monkeypatch.setenv("PATH", f"{sysconfig.get_path('scripts')}:{os.environ['PATH']}")
    pod = PodSettings(
        release=release_in("prod"),
        ordinal=0,
        directories=volume.Directories(tmp_path / "pod"),
        recover_command=(),
        values_hash="values",
    )
    await new_cluster.stage_cluster(pod, "1", command)
    source = read_baseline(tmp_path / "db")
    staged = read_baseline(volume.database_of(pod.directories.staged))
    assert source != source.without_alarms()
    assert staged == source.without_alarms().bumped_to(staged.revision)
    assert staged.revision > 10**13
