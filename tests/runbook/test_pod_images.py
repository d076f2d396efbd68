"""`migrate` and `upgrade run` of a Pod that does not start. The test plays the kubelet."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kvorum.ops.upgrade.pod_watch import KUBEADM_WAIT_S
from kvorum.ops.upgrade.turn import LEASE_ID
from tests.runbook.kubelet import Kubelet
from tests.support.background import background_runs
from tests.support.cluster import Cluster
from tests.support.commands import is_well, output_of
from tests.support.crictl import Crictl, container, image
from tests.support.ops_cli import DONE, FAILED, REFUSED, kvorum
from tests.support.runbook.endpoints import at
from tests.support.runbook.local_upgrade import local_cluster
from tests.support.servers import start_server
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

NOT_CHECKED = 4
KVORUM_IMAGE = "registry.example/kvorum/etcd:3.5.26-0"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with local_cluster(["stock3.5"]) as started:
        yield started


def pod_flags(cluster: Cluster, manifest: Path) -> list[str]:
    command = ["/opt/old/etcd", *cluster.members[0].flags()]
    own = {"name": "etcd", "image": "registry.example/etcd:3.5.1-0", "command": command}
    pod = {"metadata": {"name": "etcd"}, "spec": {"containers": [own]}}
    manifest.write_text(yaml.safe_dump(pod))
    backup = manifest.with_name("backup.db")
    return [at(cluster), "--local", f"--manifest={manifest}", f"--backup={backup}"]


def test_migrate_refuses_a_mistyped_tag_and_changes_nothing(
    cluster: Cluster, tmp_path: Path
) -> None:
    crictl = Crictl(tmp_path / "bin", registry={KVORUM_IMAGE: image(is_kvorum=True)})
    flags = pod_flags(cluster, manifest := tmp_path / "etcd.yaml")
    old = manifest.read_text()
    done = kvorum("migrate", *flags, f"--image={KVORUM_IMAGE}0", env=crictl.env)
    assert (done.returncode, f"{KVORUM_IMAGE}0: not found" in done.stderr) == (REFUSED, True)
    assert (manifest.read_text(), (tmp_path / "backup.db").exists()) == (old, False)


def test_copy_of_the_manifest_blocks_and_the_plan_names_the_old_image(
    cluster: Cluster, tmp_path: Path
) -> None:
    crictl = Crictl(tmp_path / "bin", images={KVORUM_IMAGE: image(is_kvorum=True)})
    flags = [*pod_flags(cluster, manifest := tmp_path / "etcd.yaml"), f"--image={KVORUM_IMAGE}"]
    (tmp_path / "etcd.yaml.bak").write_text(manifest.read_text())
    done = kvorum("migrate", *flags, "--dry-run", env=crictl.env)
    assert (done.returncode, "etcd.yaml.bak" in done.stderr) == (REFUSED, True), done.stderr
    done = kvorum("migrate", *flags, "--dry-run", "--skip-check=restart", env=crictl.env)
    assert (done.returncode, "registry.example/etcd:3.5.1-0" in done.stdout) == (DONE, True)
    assert f"Set {KVORUM_IMAGE} in whatever writes {manifest}" in done.stderr


@pytest.mark.parametrize("kind", ["stock3.4"])
def test_upgrade_refuses_an_image_of_another_version(kind: str, tmp_path: Path) -> None:
    crictl = Crictl(tmp_path / "bin")
    with local_cluster([kind]) as old:
        flags = pod_flags(old, tmp_path / "etcd.yaml")
        done = kvorum("upgrade", "run", *flags, "--image=etcd:v3.6.0", env=crictl.env)
    assert (done.returncode, "etcd 3.6, not 3.5" in done.stderr) == (REFUSED, True), done.stderr


def test_image_blocks_without_crictl(cluster: Cluster, tmp_path: Path) -> None:
    flags = [*pod_flags(cluster, manifest := tmp_path / "etcd.yaml"), f"--image={KVORUM_IMAGE}"]
    before = manifest.read_text()
    done = kvorum("migrate", *flags, env={"PATH": str(tmp_path)})
    assert done.returncode == REFUSED, done.stderr
    assert "--skip-check=image" in done.stderr
    assert manifest.read_text() == before


@pytest.mark.parametrize("has_crictl", [False, True])
def test_dry_run_passes_only_a_checked_image(
    has_crictl: bool, cluster: Cluster, tmp_path: Path
) -> None:
    crictl = Crictl(tmp_path / "bin", images={KVORUM_IMAGE: image(is_kvorum=True)})
    flags = [*pod_flags(cluster, tmp_path / "etcd.yaml"), f"--image={KVORUM_IMAGE}"]
    env = crictl.env if has_crictl else {"PATH": str(tmp_path)}
    done = kvorum("migrate", *flags, "--dry-run", "--output=json", env=env)
    assert done.returncode == (DONE if has_crictl else NOT_CHECKED), done.stderr
    assert ("passed" in done.stderr) == (not json.loads(done.stdout)["unchecked"]) == has_crictl


@pytest.mark.parametrize(
    "case",
    [
        "exits",
        pytest.param("exits while the run is interrupted", marks=pytest.mark.extended),
    ],
)
def test_pod_that_exits_is_rolled_back_long_before_the_timeout(
    case: str, cluster: Cluster, tmp_path: Path
) -> None:
    """The test's own deadlines are far below the default --wait."""
    crictl = Crictl(
        tmp_path / "bin",
        registry={KVORUM_IMAGE: image(is_kvorum=True)},
        containers=[container("first", "RUNNING", "old")],
    )
    flags = [*pod_flags(cluster, manifest := tmp_path / "etcd.yaml"), f"--image={KVORUM_IMAGE}"]
    old, (member,) = manifest.read_text(), cluster.members
    with background_runs(tmp_path) as begin:
        run = begin("migrate", *flags, env=crictl.env)
        wait_until(lambda: manifest.read_text() != old, lambda: run.text)
        assert crictl.images == [KVORUM_IMAGE]
        assert yaml.safe_load(manifest.read_text())["spec"]["containers"][0]["command"][0] == "etcd"
        if "interrupted" in case:
            run.kill()
        cluster.stop(0)
        crictl.update(containers=[container("second", "EXITED", "new")])
        if "interrupted" in case:
            run = begin("migrate", *flags, env=crictl.env)
        wait_until(lambda: manifest.read_text() == old, lambda: run.text)
        cluster.restart(0)
        assert run.process.wait(60) == FAILED
        assert "exec format error" in run.text
        assert "It was rolled back" in run.text
    assert is_well(member.host, member.client_port)


@pytest.mark.extended
def test_resumed_run_does_not_wait_for_an_image_that_was_corrected(
    cluster: Cluster, tmp_path: Path
) -> None:
    kubelet = Kubelet(cluster, "stock3.5", tmp_path)
    words = ["migrate", at(cluster), *kubelet.flags, f"--backup={tmp_path}/backup.db"]
    with background_runs(tmp_path) as begin:
        kubelet.stop_pod(run := begin(*words, "--image=kvorun", env=kubelet.env))
        run.kill()
        run = begin(*words, "--image=kvorum", env=kubelet.env)
        assert run.wait_for_output("to run the old Pod again"), run.text
        kubelet.start_pod()
        kubelet.replace_pod(run)
        run.wait_done()


@pytest.mark.extended
def test_pod_that_is_never_created_is_rolled_back_at_the_timeout(
    cluster: Cluster, tmp_path: Path
) -> None:
    kubelet, (member,) = Kubelet(cluster, "stock3.5", tmp_path), cluster.members
    flags = [at(cluster), *kubelet.flags, f"--backup={tmp_path}/backup.db", "--image=kvorum"]
    with background_runs(tmp_path) as begin:
        kubelet.stop_pod(run := begin("migrate", *flags, env=kubelet.env))
        kubelet.delete_mirror_pod(run, KUBEADM_WAIT_S)
        assert kubelet.container["image"] == "kvorum"
        kubelet.delete_mirror_pod(run, KUBEADM_WAIT_S)
        assert run.wait_for_output("to run the old Pod again"), run.text
        kubelet.delete_mirror_pod(run)
        kubelet.start_pod()
        assert run.process.wait(60) == FAILED
        assert "in 600 s (this command was waiting for the kubelet to start the new Pod" in run.text
        assert "It was rolled back" in run.text
    assert is_well(member.host, member.client_port)


def test_upgrade_of_kvorum_checks_its_image_and_names_one_that_it_ignores(tmp_path: Path) -> None:
    crictl = Crictl(tmp_path / "bin", images={"etcd:3.6.4": image()})
    with local_cluster(["kvorum3.5"]) as own:
        flags = [*pod_flags(own, tmp_path / "etcd.yaml"), "--to=3.6", "--dry-run"]
        done = kvorum("upgrade", "run", *flags, "--image=kvorum/etcd:3.6.16-0", env=crictl.env)
        assert (done.returncode, "has to be pulled" in done.stderr) == (NOT_CHECKED, True)
        done = kvorum("upgrade", "run", *flags, "--image=etcd:3.6.4", env=crictl.env)
        assert done.returncode == DONE
        assert "without --image, which is not Kvorum's" in done.stderr + done.stdout


@pytest.mark.parametrize(("program", "code"), [("k3s", REFUSED), ("etcd", DONE)])
def test_migrate_refuses_k3s_but_not_rke2(program: str, code: int, tmp_path: Path) -> None:
    (tmp_path / program).symlink_to(require_stock("3.6").etcd)
    with start_server(str(tmp_path / program), data_dir=tmp_path / "server/db/etcd") as member:
        done = kvorum("migrate", f"--endpoints={member.target}", "--dry-run")
    assert (done.returncode, "k3s process" in done.stderr) == (code, bool(code)), done.stderr


SLOW_RENAME_ON_ONE_MACHINE = """
import pathlib, sys
from kvorum.ops.upgrade import rollout

find, gate = rollout.find_process, pathlib.Path("{gate}")
rollout.find_process = lambda cluster_id, own: own == {member_id} and find(cluster_id, own)

def hold_rename(event, args):
    if event == "os.rename" and str(args[1]).endswith("{file}"):
        gate.touch()
        while gate.exists():
            time.sleep(0.05)

sys.addaudithook(hold_rename)
"""
SLOW_VERIFICATION = """
import asyncio

async def verify_late(*args, verify=rollout.RollingOperation._verify):
    gate.touch()
    while gate.exists():
        await asyncio.sleep(0.05)
    return await verify(*args)

rollout.RollingOperation._verify = verify_late
"""


def wait_for_renewal_of_the_turn(target: str) -> None:
    """That comes every 5 s."""
    left_s = []

    def is_renewed() -> bool:
        words = ("lease", "timetolive", f"{LEASE_ID:x}", "--write-out=json")
        left_s.append(json.loads(output_of(f"--endpoints={target}", *words))["ttl"])
        assert left_s[-1] >= 0, "the run has lost its turn"
        return left_s[-1] > min(left_s)

    wait_until(is_renewed, "no renewal", interval_s=1)


@pytest.mark.extended
def test_turn_outlasts_a_slow_snapshot_and_the_lost_quorum_of_two_members(tmp_path: Path) -> None:
    with local_cluster(["stock3.6"] * 2) as cluster, background_runs(tmp_path) as begin:
        member_id, gate = cluster.status(0).header.member_id, tmp_path / "gate"
        hook = SLOW_RENAME_ON_ONE_MACHINE.format(gate=gate, member_id=member_id, file="backup.db")
        kubelet = Kubelet(cluster, "stock3.6", tmp_path, hook + SLOW_VERIFICATION)
        flags = [*kubelet.flags, f"--backup={tmp_path}/backup.db", "--image=kvorum"]
        run = begin("migrate", f"--endpoints={cluster.targets[0]}", *flags, env=kubelet.env)

        def open_gate_after_a_renewal() -> None:
            wait_until(gate.exists, lambda: run.text)
            wait_for_renewal_of_the_turn(cluster.targets[1])
            gate.unlink()

        open_gate_after_a_renewal()
        kubelet.replace_pod(run)
        open_gate_after_a_renewal()
        run.wait_done()
