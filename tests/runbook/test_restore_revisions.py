"""After a restore or a recovery without flags, no revision means two states."""

import os
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from kvorum.datadir.amend import read_revision
from kvorum.ops.operation.checks import Checks
from kvorum.ops.pod import new_cluster, volume
from kvorum.ops.pod.settings import PodSettings
from kvorum.ops.recovery.survivor import Survivor
from kvorum.proto.rpc_pb2 import WatchCreateRequest
from tests.support.backups import keys_in
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.ops.pod.model import release_in
from tests.support.ops_cli import WRONG_USE, answer_of, kvorum

EVERYTHING = b"\0", b"\0"


class Informer:
    """Lists once, and then resumes its watch wherever it stopped, as Kubernetes' clients do."""

    def __init__(self, member):
        self._member = member
        self.list()

    def _read(self):
        with Calls(self._member.target) as calls:
            listed = calls.get(*EVERYTHING)
        return {one.key for one in listed.kvs}, listed.header.revision

    def list(self):
        self.keys, self.revision = self._read()

    def catch_up(self):
        """Return whether the watch was compacted. Otherwise the cache must be right."""
        keys, revision = self._read()
        assert revision > self.revision
        request = WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=self.revision + 1)
        with Calls(self._member.target) as calls:
            for response in calls.watch(request):
                if response.compact_revision:
                    self.list()
                    return True
                for event in response.events:
                    self.keys.add(event.kv.key)
                    self.revision = event.kv.mod_revision
                if self.revision == revision:
                    break
        assert self.keys == keys
        return False


def fill(member, prefix, count=5):
    with Calls(member.target) as calls:
        return [calls.put(b"%s%d" % (prefix, n)).header.revision for n in range(count)][-1]


def back_up(member, store):
    return answer_of("backup", "--once", f"--store={store}", f"--endpoints={member.target}")


def restore_in_place(member, store, *flags):
    member.kill9()
    shutil.rmtree(member.data_dir)
    told = answer_of(
        *("restore", f"--store={store}", f"--data-dir={member.data_dir}", *flags),
        f"--initial-cluster=default={member.peer_url}",
        f"--initial-advertise-peer-urls={member.peer_url}",
    )
    member.restart()
    return told


@pytest.mark.parametrize("kind", ["kvorum", "stock3.6", "stock3.5", "stock3.4"])
def test_watcher_that_outlives_restores_and_a_recovery_gets_compacted(kind, tmp_path):
    (store := tmp_path / "store").mkdir()
    flags = [] if kind == "kvorum" else [f"--for-stock={kind.removeprefix('stock')}"]
    with start_member(kind) as member:
        fill(member, b"saved")
        back_up(member, store)
        informer = Informer(member)
        for prefix in (b"first", b"second"):
            fill(member, b"lost")
            assert not informer.catch_up()
            restore_in_place(member, store, *flags)
            fill(member, prefix, 20)
            assert informer.catch_up()
            assert len(informer.keys) == 25

        member.terminate()
        lagging = shutil.copytree(member.data_dir, tmp_path / "lagging")
        member.restart()
        fill(member, b"lost")
        assert not informer.catch_up()
        member.kill9()
        shutil.rmtree(member.data_dir)
        shutil.move(lagging, member.data_dir)
        answer_of("recover-quorum", f"--data-dir={member.data_dir}")
        member.restart()
        fill(member, b"third", 20)
        assert informer.catch_up()
        assert len(informer.keys) == 45


async def test_restore_of_an_old_backup_starts_above_a_successor_with_a_higher_clock(
    tmp_path, monkeypatch
):
    (store := tmp_path / "store").mkdir()
    with start_member("kvorum") as member:
        fill(member, b"saved")
        old = f"--backup={back_up(member, store)['name']}"
        restore_in_place(member, store, f"--bump-revision={10**15}")
        seen = fill(member, b"later")
        back_up(member, store)
    answer_of("restore", f"--store={store}", old, f"--data-dir={tmp_path / 'restored'}")
    assert read_revision(volume.database_of(tmp_path / "restored")) > seen

    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    pod = PodSettings(
        release=release_in("prod"),
        ordinal=0,
        directories=volume.Directories(tmp_path / "pod"),
        recover_command=(),
        values_hash="values",
    )
    command = ["kvorum", "restore", f"--store={store}", old]
    await new_cluster.stage_cluster(pod, "1", command)
    assert read_revision(volume.database_of(pod.directories.staged)) > seen


def test_restore_on_each_machine_prints_commands_that_agree_while_the_store_grows(tmp_path):
    (store := tmp_path / "a store").mkdir()
    asked = (
        *("restore", f"--store={store}", f"--data-dir={tmp_path / 'new'}", "--name=m1"),
        "--initial-cluster=m1=http://127.0.0.1:1,m2=http://127.0.0.1:2",
        "--initial-advertise-peer-urls=http://127.0.0.1:1",
    )

    def printed_commands():
        refused = kvorum(*asked)
        assert (refused.returncode, (tmp_path / "new").exists()) == (WRONG_USE, False)
        lines = (line for line in refused.stderr.splitlines() if line.startswith("  kvorum "))
        return [shlex.split(line)[1:] for line in lines]

    def run(words):
        """Return the new directory's cluster ID, revision and keys, and its member ID."""
        answer_of(*words)
        survivor = Survivor.read(tmp_path / "new", None, Checks(print))
        state = survivor.cluster_id, read_revision(survivor.database), keys_in(survivor.database)
        shutil.rmtree(tmp_path / "new")
        return state, survivor.member_id

    with start_member("kvorum") as member:
        fill(member, b"saved")
        back_up(member, store)
        (first, second), (again, _) = printed_commands(), printed_commands()
        state, first_id = run(first)
        fill(member, b"later")
        back_up(member, store)
    same, second_id = run(second)
    assert (same, second_id != first_id) == (state, True)
    (other_cluster, later_revision, keys), _ = run(again)
    assert (other_cluster != state[0], later_revision > state[1], keys) == (True, True, state[2])
    unpinned = [word for word in second if not word.startswith(("--backup", "--to-revision"))]
    assert run(unpinned)[0][0] != state[0]
