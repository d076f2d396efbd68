"""The manual's procedures on backups and restores, with their output."""

import json
import re
import shutil
from datetime import UTC, datetime
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.support.calls import Calls
from tests.support.runbook.manual_operator import Operator
from tests.support.servers import free_port
from tests.support.waiting import wait_until

TOOLS = ("age", "age-keygen", "curl", "zstd")


@pytest.mark.skipif(not all(map(shutil.which, TOOLS)), reason=f"one of {TOOLS} is missing")
def test_backup_and_recovery_pages(operator: Operator) -> None:
    operator.places["127.0.0.1:2390"] = f"127.0.0.1:{free_port()}"
    operator.start_cluster()
    operator.put("/config/app", "first")
    operator.open("operate/back-up.md", "Full backup")
    operator.run_rest()
    good_time = back_up_a_mistake(operator)
    operator.open("operate/back-up.md", "List and verify")
    operator.run_rest()
    restore_to(good_time, operator)
    operator.open("operate/encrypt-backups.md", "Encrypt the backups")
    operator.run_rest()
    operator.open("operate/save-snapshot.md", "Save a snapshot file")
    operator.run_rest()

    disks = Path(operator.translate("/mnt"))
    disks.mkdir()
    operator.cluster.wait_equal_hashes()
    for member in operator.cluster.members:
        member.kill9()
        member.data_dir.rename(disks / member.name)
    restore_the_cluster(operator)
    rehearse(operator)

    (segment,) = (disks / "m1/member/wal").glob("*.wal")
    with segment.open("r+b") as wal:
        wal.seek(wal.read(1 << 16).index(b"first"))
        wal.write(b"F")
    operator.open("operate/rescue.md", "If the WAL is damaged")
    operator.run(code=1)
    operator.run()


def back_up_a_mistake(operator: Operator) -> str:
    """Have the service store a good value and a bad one, and return a time between them."""

    def wait_covered(revision: int) -> None:
        def is_covered() -> bool:
            try:
                with urlopen(operator.translate("http://127.0.0.1:2390/")) as response:
                    return bool(json.load(response)["covered_revision"] == revision)
            except OSError:
                return False

        wait_until(is_covered, f"revision {revision} is stored")

    operator.open("operate/back-up.md", "Incremental backups")
    service = operator.begin()
    wait_covered(2)
    operator.put("/config/app", "second")
    wait_covered(3)
    good_time = datetime.now(UTC).isoformat()
    operator.run()
    operator.put("/config/app", "mistake")
    service.process.terminate()
    operator.finish(service)
    return good_time


def restore_to(time: str, operator: Operator) -> None:
    operator.open("operate/keys-from-backups.md", "Copy keys back from a point in time")
    operator.run()
    operator.places[re.search(r"--to-time=(\S+)", operator.pending[0].text)[1]] = time
    operator.run()
    operator.run()
    assert operator.run() == "/config/app\nsecond\n"


def rehearse(operator: Operator) -> None:
    operator.open("operate/drill.md", "Rehearse a restore")
    operator.run()
    operator.run()
    member = operator.begin()
    member.wait_for("ready to serve client requests")
    assert operator.run() == "/config/app\nmistake\n"
    operator.run()
    assert (operator.home / "drill/client:0").is_socket()
    member.process.terminate()
    operator.finish(member, code=143)
    operator.run()


def restore_the_cluster(operator: Operator) -> None:
    cluster = operator.cluster
    operator.open("operate/restore-cluster.md", "Restore a cluster")
    operator.run()
    operator.run()
    from_store = (operator.home / "restored").rename(operator.home / "from-store")
    operator.run()  # from the snapshot file instead
    start = operator.pending.pop(0)
    for member in cluster.members:
        (from_store / member.name).rename(member.data_dir)
    cluster.members.clear()
    cluster.advertised.clear()
    for number in "123":
        operator.start_member(re.sub(r"(=m|10\.0\.0\.)1", rf"\g<1>{number}", start.text))
    operator.check_log(start, 0)
    cluster.wait_healthy()
    operator.run()
    with Calls(cluster.targets[2]) as calls:
        response = calls.get(b"/config/app")
    assert (response.kvs[0].value, len(str(response.header.revision))) == (b"mistake", 14)
    cluster.close()
