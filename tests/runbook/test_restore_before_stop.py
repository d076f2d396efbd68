"""A restore that deletes or replaces the data directory before etcd is stopped.

That is the order of kubernetes.io's "Operating etcd clusters for Kubernetes". A supervisor, a
client and a backup service run throughout.
"""

import shutil
import signal
from pathlib import Path

import pytest

from tests.support.backups import backup_service, backups_of, keys_in, newest_of
from tests.support.calls import Calls
from tests.support.commands import etcdutl_output, output_of
from tests.support.ops_cli import answer_of
from tests.support.params import extended
from tests.support.robustness.worker import Worker
from tests.support.runbook.writer import Writer
from tests.support.servers import Server, start_server
from tests.support.waiting import wait_until

BUMP = 1_000_000


class Supervisor(Worker):
    """Restarts a member whenever it exits, as the kubelet does."""

    def __init__(self, member: Server) -> None:
        self._member = member
        self.exit_codes: list[int] = []

    def _run(self) -> None:
        while not self._stop.wait(0.05):
            if (code := self._member.returncode) is not None:
                self._member.start()
                self.exit_codes.append(code)


def put(member: Server, key: bytes) -> int:
    with Calls(member.target) as calls:
        return calls.put(key, b"").header.revision


@pytest.mark.parametrize(
    ("deletes", "is_prompt"),
    [
        pytest.param(True, True, id="deleted-stopped"),
        extended(False, True, id="moved-stopped"),
        extended(True, False, id="deleted-stopped-late"),
        extended(False, False, id="moved-stopped-late"),
    ],
)
def test_restore_before_stop_serves_and_backs_up_the_restored_data(
    tmp_path: Path, deletes: bool, is_prompt: bool
) -> None:
    data, store, snapshot = tmp_path / "data", tmp_path / "store", tmp_path / "snapshot.db"
    store.mkdir()
    with (
        start_server(data_dir=data) as member,
        Supervisor(member) as supervisor,
        Writer([member.client_url]) as writer,
        backup_service(str(store), f"--endpoints={member.client_url}", log=tmp_path / "log"),
    ):
        save = f"--endpoints={member.client_url}", "snapshot", "save"
        put(member, b"kept")
        output_of(*save, str(snapshot))
        undone = put(member, b"undone")
        wait_until(lambda: newest_of(str(store)) >= undone)

        process = member.process
        if deletes:
            shutil.rmtree(data)
        else:
            data.rename(tmp_path / "moved")
        etcdutl_output(
            *("snapshot", "restore", snapshot, f"--data-dir={data}", f"--name={member.name}"),
            f"--initial-cluster={member.name}={member.peer_url}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            *(f"--bump-revision={BUMP}", "--mark-compacted"),
        )
        if not is_prompt:  # an only member stays up, because it may have the last copy
            member.wait_log("the member has lost its files")
        output_of(*save, str(tmp_path / "last.db"))
        assert b"undone" in keys_in(tmp_path / "last.db")
        process.send_signal(signal.SIGTERM)
        wait_until(lambda: supervisor.exit_codes)
        assert "it starts empty" in member.wait_log("the member has lost its files")

        member.wait_ready()
        writer.wait_written(3)
        later = put(member, b"later")
        assert later > BUMP
        wait_until(lambda: newest_of(str(store)) >= later)
        assert len(supervisor.exit_codes) == 1

    assert len({backup.lineage for backup in backups_of(str(store))}) == 2
    answer_of("restore", f"--store={store}", f"--data-dir={tmp_path / 'again'}")
    keys = keys_in(tmp_path / "again/member/snap/db")
    assert keys.keys() & {b"kept", b"undone", b"later"} == {b"kept", b"later"}
