"""Files that a member only wants to delete never stop it."""

from tests.support.calls import Calls
from tests.support.servers import start_server
from tests.support.waiting import wait_until

LEFTOVERS = (
    "snap/0000000000000001-0000000000000001.snap",
    "snap/0000000000000001.snap.db",
    "snap/tmp-1.snap",
    "snap/db.tmp.9",
    "wal/0.tmp",
)


def test_member_with_undeletable_files_warns_and_serves():
    with start_server(extra_flags=["--snapshot-count=1", "--max-snapshots=1"]) as server:
        wait_until(lambda: "saved snapshot to disk" in server.log_text())
        server.terminate()
        for name in LEFTOVERS:
            (server.data_dir / "member" / name).mkdir()  # not even root can unlink it
        server.restart()
        wait_until(lambda: all(name in server.log_text() for name in LEFTOVERS), server.log_text)
        with Calls(server.target) as calls:
            calls.put(b"k")
