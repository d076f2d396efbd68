"""Up to 0.6.0, a member sends a snapshot of whatever database is at its path."""

import shutil

import pytest

from tests.support.backups import backups_of
from tests.support.calls import Calls
from tests.support.ops_cli import FAILED, kvorum
from tests.support.releases import RELEASES
from tests.support.servers import start_server

pytestmark = pytest.mark.extended

RELEASE_0_6 = RELEASES[6]


def test_backup_fails_if_the_snapshot_lacks_acknowledged_writes(tmp_path):
    with start_server(env=RELEASE_0_6.extract().variables) as server:
        with Calls(server.target) as calls:
            calls.put(b"early")
        server.terminate()
        older = shutil.copytree(server.data_dir, server.data_dir.with_name("older"))
        server.restart()
        with Calls(server.target) as calls:
            calls.put(b"late")
        shutil.rmtree(server.data_dir)
        older.rename(server.data_dir)
        done = kvorum("backup", "--once", f"--store={tmp_path}", f"--endpoints={server.target}")
    assert (done.returncode, backups_of(str(tmp_path))) == (FAILED, [])
    assert "ends at revision 2" in done.stderr
