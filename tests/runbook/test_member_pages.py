"""The manual's procedures on members, quorum loss, migration and upgrades, with their output."""

import re
import shutil
import subprocess
import sysconfig

import pytest

from tests.runbook.test_container_init import UNSHARE
from tests.runbook.test_upgrade_command import move
from tests.support.calls import Calls
from tests.support.clients import use_every_kind_of_write
from tests.support.runbook.machine import NOT_HERE
from tests.support.runbook.manual_operator import Operator
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

# The first process of a machine starts the member, and outlives it and its successors.
INIT = ("sh", "-c", '"$@" & while :; do sleep 1000; done', "init")


@pytest.mark.extended
def test_clusters_page(operator: Operator) -> None:
    cluster = operator.cluster
    operator.open("operate/bootstrap.md", "Bootstrap a cluster")
    start = operator.pending.pop(0)
    for number in "123":
        # Only the member's own name and addresses change, not `--initial-cluster`.
        own = re.sub(r"(--name m|urls http://10\.0\.0\.)1", rf"\g<1>{number}", start.text)
        operator.start_member(own)
    operator.check_log(start, 0)
    cluster.wait_healthy()
    cluster.move_leader(0)
    cluster.wait_version(0, "3.6")
    operator.run()

    cluster.kill(2)
    operator.open("operate/replace-member.md", "Replace a member")
    operator.run(code=1)
    replace = operator.begin()
    replace.wait_for("waiting for it to start")
    operator.start_printed_member(replace, "m4")
    operator.finish(replace)
    operator.use_endpoints(1, 2, 4)

    operator.open("operate/add-member.md", "Add and remove members")
    add = operator.begin()
    added = operator.start_printed_member(add, "m5")
    operator.finish(add)
    operator.run()
    assert cluster.members[added].wait_exit() == 0

    cluster.wait_open_to_changes()
    operator.open("operate/add-member.md", "Scale by several members")
    operator.run()
    operator.open("operate/add-member.md", "Add a learner with etcdctl")
    output = operator.run()
    variables = re.findall(r'ETCD_(\w+)="(.*)"', output)
    flags = [f"--{name.lower().replace('_', '-')}={value}" for name, value in variables]
    learner = operator.add_member(6, flags=flags)
    cluster.members[learner].start()
    cluster.wait_log(learner, "ready to serve client requests")
    operator.places[operator.pending[0].text.split()[-1]] = output.split()[1]  # the member's ID
    operator.run()

    operator.open("operate/change-address.md", "Change a member's address")
    operator.run()
    cluster.stop(learner)
    cluster.members[learner].host = operator.places["10.0.0.7"]
    cluster.restart(learner)
    operator.run()


def test_quorum_recovery_keeps_data(operator: Operator) -> None:
    cluster = operator.cluster
    operator.start_cluster()
    with Calls(cluster.targets[0]) as calls:
        use_every_kind_of_write(calls, b"data", 20)
        before = calls.get(b"data/", b"data0")
    assert before.count >= 15
    for lost in (1, 2):
        cluster.kill(lost)
        shutil.rmtree(cluster.members[lost].data_dir)
    wait_until(lambda: not cluster.status(0).leader, "m1 steps down")

    operator.open("operate/recover-quorum.md", "Recover from quorum loss")
    operator.run()
    cluster.stop(0)
    operator.run()
    cluster.restart(0)
    add = operator.begin()
    added = operator.start_printed_member(add, "m2")
    operator.finish(add)
    with Calls(cluster.targets[added]) as calls:
        assert calls.get(b"data/", b"data0").kvs == before.kvs
        assert calls.put(b"after").header.revision > before.header.revision


@pytest.mark.extended
def test_migrating_page(operator: Operator) -> None:
    """Each member has a PID namespace, so `--local` sees only one, as on a machine of its own."""
    if subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
        pytest.skip(NOT_HERE)
    cluster, programs = operator.cluster, sysconfig.get_path("scripts")
    operator.places["/usr/bin/etcd"] = str(require_stock("3.6").etcd)
    operator.variables["PATH"] = f"{programs}:{operator.variables['PATH']}"
    for number in (1, 2, 3):
        member = cluster.members[operator.add_member(number, "stock3.6")]
        member.command = [*UNSHARE, *INIT, *member.command]
    cluster.start()
    cluster.wait_healthy()
    cluster.wait_version(0, "3.6")
    cluster.move_leader(2)
    operator.put("greeting", "hello")

    def shell_on(index: int) -> list[str]:
        init = cluster.members[index].pids()[1]
        return ["nsenter", f"--target={init}", "--pid", "--mount", f"--wd={operator.home}"]

    operator.open("operate/migrate.md", "Migrate to Kvorum")
    operator.run(prefix=shell_on(0))
    migrate = operator.pending[0]
    operator.run(prefix=shell_on(0))
    operator.repeat(migrate, prefix=shell_on(1))
    operator.run(prefix=shell_on(2))
    cluster.move_leader(1)

    operator.open("operate/migrate-back.md", "Migrate back to stock etcd")
    operator.run(prefix=shell_on(0))
    with Calls(cluster.targets[0]) as calls:
        assert calls.get(b"greeting").kvs[0].value == b"hello"


@pytest.mark.extended
def test_upgrading_page(operator: Operator) -> None:
    cluster = operator.cluster
    operator.start_cluster("kvorum3.5")
    cluster.wait_version(0, "3.5")
    operator.open("operate/upgrade-etcd.md", "Upgrade to the next etcd version")
    operator.run()
    upgrade = operator.begin()
    left = ["m1", "m2", "m3"]
    while left:
        name = upgrade.wait_for(rf"({'|'.join(left)}): stop it, and start 3\.6")[1]
        move(cluster, name, "3.6")
        left.remove(name)
    operator.finish(upgrade)
    for index in range(3):
        cluster.wait_version(index, "3.6")
    operator.run()

    operator.open("operate/downgrade.md", "Downgrade the etcd version")
    operator.run_rest()
    cluster.wait_log(0, "The server is ready to downgrade")
