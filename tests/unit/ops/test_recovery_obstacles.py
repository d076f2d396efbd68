"""Whatever stops a recovery names a next step, and that step rescues the data."""

import errno
import os
import re
import shlex
import shutil
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from kvorum.cluster.member import Member
from kvorum.cluster.members import add_change, promote_change, remove_change, update_change
from kvorum.datadir.inputs import open_input
from kvorum.errors import ConfigError
from kvorum.ops.doctor.directory import check_data_dir
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.recovery import quorum
from kvorum.ops.recovery.replay import apply_wal
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import Entry, EntryType, HardState
from kvorum.proto.rpc_pb2 import CORRUPT, AlarmRequest
from kvorum.storage.buckets import ALARM
from kvorum.wal import Wal, valid_snapshot_entries
from tests.support.ops_cli import REFUSED, answer_of, kvorum
from tests.support.params import extended
from tests.unit.ops.test_recovery import CHECKS, append_to_wal, put, read, stopped_member
from tests.unit.ops.test_recovery_divergence import rescue

pytestmark = pytest.mark.integration


async def member_with_key(directory, *more):
    """Return a directory whose database is at revision 2."""
    data_dir = await stopped_member(directory, put(b"the-key"), *more)
    apply_wal(read(data_dir), data_dir, data_dir / "member" / "wal")
    return data_dir


def change_members(data_dir, *changes, is_committed):
    wal_dir = data_dir / "member" / "wal"
    wal, log = Wal.open(wal_dir, valid_snapshot_entries(wal_dir)[-1])
    term = log.hard_state.term
    entries = [
        Entry(type=EntryType.CONF_CHANGE, term=term, index=index, data=change.encode())
        for index, change in enumerate(changes, log.last_index + 1)
    ]
    commit = entries[-1].index if is_committed else entries[-1].index - 1
    with wal:
        wal.save(HardState(term, 0, commit), entries, must_sync=True)


def remove_own_member(data_dir, *, is_committed=True):
    other = add_change(0, Member(id=7, peer_urls=("http://127.0.0.1:1",)))
    own = remove_change(0, read(data_dir).member_id)
    change_members(data_dir, other, own, is_committed=is_committed)


def flip_wal_bit(data_dir):
    for segment in data_dir.glob("member/wal/*.wal"):
        with segment.open("r+b") as file:
            if (offset := file.read(1 << 16).find(b"the-key")) >= 0:
                file.seek(offset)
                file.write(b"u")


def delete_wal(data_dir):
    shutil.rmtree(data_dir / "member" / "wal")


@pytest.mark.parametrize("damage", [flip_wal_bit, delete_wal, remove_own_member])
async def test_refusal_names_a_command_that_rescues_the_data(damage, tmp_path, monkeypatch):
    data_dir = await member_with_key(tmp_path)
    damage(data_dir)
    refused = kvorum("recover-quorum", f"--data-dir={data_dir}", "--dry-run")
    assert refused.returncode in {1, 2, 3}
    monkeypatch.chdir(tmp_path)
    done = kvorum(*shlex.split(re.search(r"kvorum (restore .*)", refused.stderr)[1]))
    assert done.stdout == "restored revision 2 to rescued.etcd\n"
    assert ("lacks any later write" in done.stderr) == (damage is not remove_own_member)


async def test_recovery_with_uncommitted_removal_of_the_survivor_keeps_it(tmp_path):
    data_dir = await member_with_key(tmp_path)
    remove_own_member(data_dir, is_committed=False)
    assert answer_of("recover-quorum", f"--data-dir={data_dir}")["revision"] == 2


async def test_rescue_and_doctor_open_no_file_for_writing(tmp_path, monkeypatch):
    data_dir, os_open = await member_with_key(tmp_path), os.open

    def read_only(path, flags, *more, **named):
        if Path(path).is_relative_to(data_dir) and flags & (os.O_RDWR | os.O_WRONLY):
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        return os_open(path, flags, *more, **named)

    monkeypatch.setattr(os, "open", read_only)
    assert rescue(data_dir)[0] == 2
    assert next(iter(check_data_dir(data_dir, None))).value == "consistent"


async def test_copy_dir_is_checked_first_and_may_be_the_data_directory(tmp_path):
    data_dir = await member_with_key(tmp_path)
    with pytest.raises(RefusedError, match=r"missing is not writable.*--copy-dir"):
        await quorum.check_recovery([read(data_dir)], tmp_path / "missing", CHECKS)
    copy = answer_of("recover-quorum", f"--data-dir={data_dir}", f"--copy-dir={data_dir}")["copy"]
    assert (Path(copy).parent, os.listdir(copy)) == (data_dir, ["member"])


async def test_silent_listener_on_a_peer_url_can_be_skipped(tmp_path, monkeypatch):
    data_dir = await member_with_key(tmp_path)
    monkeypatch.setattr(quorum, "PEER_TIMEOUT_S", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        lost = Member(id=7, name="m2", peer_urls=(f"http://127.0.0.1:{proxy.getsockname()[1]}",))
        survivor = read(data_dir)
        survivor = replace(survivor, members=(*survivor.members, lost))
        with pytest.raises(RefusedError, match=r"m2 may still run.*--skip-check=peers"):
            await quorum.check_recovery([survivor], tmp_path, CHECKS)
        lines = []
        await quorum.check_recovery([survivor], tmp_path, Checks(lines.append, {"peers"}))
    assert "skipped the check 'peers'" in lines[0]


def append_alarm(data_dir, member_id, action=AlarmRequest.ACTIVATE):
    alarm = AlarmRequest(action=action, memberID=member_id, alarm=CORRUPT)
    append_to_wal(data_dir, [InternalRaftRequest(alarm=alarm)])


def alarms_in(path):
    with open_input(path) as database:
        return [*database.rows(ALARM.name)]


@pytest.mark.parametrize("whose", ["own", "another's", extended("everyone's"), extended("cleared")])
async def test_corrupt_alarm_is_dropped_only_if_it_is_another_members(whose, tmp_path):
    data_dir = await member_with_key(tmp_path)
    member_id = {"another's": 0xABC, "everyone's": 0}.get(whose, read(data_dir).member_id)
    append_alarm(data_dir, member_id)
    if whose == "cleared":
        append_alarm(data_dir, member_id, AlarmRequest.DEACTIVATE)
    saved, database = tmp_path / "saved.db", data_dir / "member/snap/db"
    for words, result in (
        (("restore", f"--from-data-dir={data_dir}", f"--save-snapshot={saved}"), saved),
        (("recover-quorum", f"--data-dir={data_dir}"), database),
    ):
        before, done = database.read_bytes(), kvorum(*words)
        if whose in {"own", "everyone's"}:
            assert (done.returncode, database.read_bytes()) == (REFUSED, before)
            assert re.search(r"(?s)has a CORRUPT alarm.*--skip-check=corrupt", done.stderr)
            done = kvorum(*words, "--skip-check=corrupt")
        assert (done.returncode, alarms_in(result)) == (0, []), done.stderr


async def test_file_with_any_corrupt_alarm_is_refused(tmp_path):
    alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=0xABC, alarm=CORRUPT)
    data_dir = await member_with_key(tmp_path, InternalRaftRequest(alarm=alarm))
    words = "restore", f"--store={data_dir}/member/snap/db", f"--data-dir={tmp_path / 'new'}"
    for skipped, needed in ((), "checksum"), (["--skip-check=checksum"], "corrupt"):
        done = kvorum(*words, *skipped)
        assert (done.returncode, f"add --skip-check={needed}" in done.stderr) == (REFUSED, True)
    answer_of(*words, "--skip-check=checksum", "--skip-check=corrupt")
    assert not alarms_in(tmp_path / "new/member/snap/db")


async def test_members_of_a_directory_include_the_committed_changes_in_its_wal(tmp_path):
    data_dir = await member_with_key(tmp_path)
    added = [Member(id=n, peer_urls=(f"http://m{n}:1",), is_learner=True) for n in (7, 8, 9)]
    changes = [add_change(0, member) for member in added]
    changes += promote_change(0, 7), update_change(0, 7, ["http://new:1"]), remove_change(0, 8)
    change_members(data_dir, *changes, is_committed=True)
    change_members(data_dir, remove_change(0, 9), is_committed=False)
    assert read(data_dir).latest_members()[1:] == [
        Member(id=7, peer_urls=("http://new:1",)),
        added[2],
    ]


async def test_unreadable_end_of_the_wal_is_reported(tmp_path):
    data_dir = await stopped_member(tmp_path, put(b"a"))
    change_members(data_dir, add_change(0, Member(id=7, name="cut here")), is_committed=False)
    with max(data_dir.glob("member/wal/*.wal")).open("r+b") as file:
        file.truncate(file.read(1 << 16).index(b"cut here"))
    revision, reported = rescue(data_dir)
    assert revision == 2
    assert "is unreadable after Raft index" in reported


async def test_doctor_names_the_rescue_of_a_damaged_or_missing_wal(tmp_path):
    data_dir = await member_with_key(tmp_path)
    flip_wal_bit(data_dir)
    assert "--skip-check=wal" in next(iter(check_data_dir(data_dir, None))).remediation
    delete_wal(data_dir)
    with pytest.raises(ConfigError, match="--skip-check=wal"):
        list(check_data_dir(data_dir, None))


@pytest.mark.parametrize("flag", ["--data-dir", "--save-snapshot"])
def test_dry_run_checks_that_the_destination_can_be_created(flag, tmp_path):
    (tmp_path / "file").touch()
    done = kvorum("restore", f"--store={tmp_path}", f"{flag}={tmp_path}/file/new", "--dry-run")
    assert done.returncode == 2
    assert f"not a writable directory; choose another {flag}" in done.stderr
