"""`doctor` and `migrate --local` on a kubeadm node whose member runs Kvorum already."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvorum.ops.node.command_line import flags_of
from tests.support.cluster import Cluster
from tests.support.commands import output_of
from tests.support.crictl import Crictl, image
from tests.support.kubectl import Kubectl
from tests.support.network.namespace import why_not
from tests.support.ops_cli import DEADLINE_S, DONE, FAILED, KVORUM_ON_NODE, NOT_CHECKED, REFUSED
from tests.support.programs import run_program
from tests.support.runbook.endpoints import at
from tests.support.runbook.local_upgrade import local_cluster
from tests.support.storage.old_files import make_old

IMAGE, STOCK_IMAGE = "localhost/kvorum/etcd:3.6.16-0", "registry.k8s.io/etcd:3.6.5-0"
UID, KEY = "6d1c6a1e", "/registry/configmaps/kube-system/kubeadm-config"
DOCUMENT = "etcd:\n  local:\n    dataDir: /var/lib/etcd\nimageRepository: registry.k8s.io\n"


class Node:
    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        self.manifest, self.bin = folder / "manifests/etcd.yaml", folder / "bin"
        self.manifest.parent.mkdir()
        (folder / "admin.conf").touch()
        Crictl(self.bin, images={IMAGE: image(is_kvorum=True), STOCK_IMAGE: image()})
        self.set_image(IMAGE)
        output_of(at(cluster), "put", KEY, UID)

    def set_image(self, name: str) -> None:
        flags = self.cluster.members[0].flags()
        data_dir = flags_of(flags)["data-dir"]
        mounts = [{"name": "data", "mountPath": data_dir}]
        container = {"image": name, "command": ["etcd", *flags], "volumeMounts": mounts}
        volumes = [{"name": "data", "hostPath": {"path": data_dir}}]
        spec = {"containers": [container], "volumes": volumes}
        self.manifest.write_text(json.dumps({"metadata": {"name": "etcd"}, "spec": spec}))

    def kvorum(
        self, words: str, code: int = DONE, stdin: int = subprocess.DEVNULL
    ) -> subprocess.CompletedProcess[str]:
        env = {"PATH": str(self.bin), "XDG_STATE_HOME": str(self.folder), "KUBECONFIG": ""}
        done = run_program(*KVORUM_ON_NODE, self.manifest, *words.split(), env=env, stdin=stdin)
        assert done.returncode == code, (done.stdout, done.stderr)
        return done

    def doctor(self) -> dict[str, Any]:
        """Return the finding about kubeadm, if there is one."""
        findings = json.loads(self.kvorum("doctor --sample-time=0 --output=json").stdout)[
            "findings"
        ]
        return next((one for one in findings if one["subject"] == "kubernetes"), {})


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with local_cluster(["kvorum"]) as cluster:
        yield Node(cluster, tmp_path)


@pytest.mark.extended
def test_doctor_warns_until_migrate_has_told_kubeadm(node: Node) -> None:
    kubectl = Kubectl(node.bin, DOCUMENT, UID, events=["edit"])
    finding = node.doctor()
    assert finding["severity"] == "warning"
    (advice,) = re.findall(r"`/\S+/kvorum ([^`]+)`", finding["remediation"])  # it is not in PATH
    plan = node.kvorum(f"{advice} --dry-run")
    assert f"found the cluster in {node.manifest}: --endpoints=" in plan.stderr
    assert ("imageTag: 3.6.16-0" in plan.stdout, kubectl.document) == (True, DOCUMENT)
    node.kvorum(advice)
    expected = yaml.safe_load(DOCUMENT) | {"clusterName": "edited"}
    expected["etcd"]["local"] |= {"imageRepository": "localhost/kvorum", "imageTag": "3.6.16-0"}
    assert yaml.safe_load(kubectl.document) == expected
    assert node.doctor()["severity"] == "ok"


@pytest.mark.extended
def test_config_map_is_changed_only_with_consent(node: Node) -> None:
    kubectl = Kubectl(node.bin, DOCUMENT, UID)
    assert "--yes" in node.kvorum("migrate --local").stderr
    keyboard, terminal = os.openpty()
    try:
        for answer in (b"\n", b"y\n"):
            assert kubectl.document == DOCUMENT
            os.write(keyboard, answer)
            assert "[y/N]" in node.kvorum("migrate --local", stdin=terminal).stderr
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert "imageTag: 3.6.16-0" in kubectl.document


@pytest.mark.extended
def test_preflight_blocks_where_kubeadm_cannot_be_told(node: Node) -> None:
    Kubectl(node.bin, DOCUMENT, UID, is_read_only=True)
    assert "Forbidden" in node.kvorum("migrate --local --yes", REFUSED).stderr
    for name in ("localhost/kvorum:3.6", "localhost/kvorum/etcd:3.6"):
        node.set_image(name)
        assert "REPOSITORY/etcd:TAG" in node.kvorum("migrate --local --yes", REFUSED).stderr
    node.kvorum("migrate --local --yes --skip-check=kubeadm")
    # A script for an earlier release goes on working.
    assert "note: `kubeadm upgrade` cannot use" in node.kvorum("migrate --local").stderr


def test_config_map_of_another_cluster_is_not_changed(node: Node) -> None:
    kubectl = Kubectl(node.bin, DOCUMENT, "another")
    done = node.kvorum("migrate --local --yes --wait=1s", FAILED)
    assert ("another cluster" in done.stderr, kubectl.document) == (True, DOCUMENT)


@pytest.mark.extended
def test_missing_kubectl_is_unchecked_and_the_printed_command_finishes(node: Node) -> None:
    assert node.doctor()["value"] == "could not check"
    node.kvorum("migrate --local --yes --dry-run", NOT_CHECKED)
    (advice,) = re.findall(
        r"/kvorum ([^`,]+)`", node.kvorum("migrate --local --yes", FAILED).stderr
    )
    kubectl = Kubectl(node.bin, DOCUMENT, UID, events=["down"])
    assert "connection refused" in node.kvorum(advice).stderr
    assert "imageTag: 3.6.16-0" in kubectl.document


@pytest.mark.extended
def test_pod_without_kubeadm_needs_no_kubectl(node: Node) -> None:
    output_of(at(node.cluster), "del", KEY)
    assert (
        "found the cluster" not in node.kvorum(f"migrate --local --yes {at(node.cluster)}").stderr
    )
    assert node.doctor() == {}


@pytest.mark.extended
def test_stock_image_on_unconverted_data_is_recognized(node: Node) -> None:
    node.cluster.stop(0)
    timeouts = "--dial-timeout=200ms --command-timeout=300ms"
    assert "stock etcd" not in node.kvorum(f"doctor {timeouts}", FAILED).stderr
    node.set_image(STOCK_IMAGE)
    assert "stock etcd" not in node.kvorum(f"doctor {timeouts}", FAILED).stderr
    make_old(node.cluster.members[0].data_dir / "member/snap/db")
    for command in ("doctor", "migrate --local"):
        assert f"back to {IMAGE}," in node.kvorum(f"{command} {timeouts}", FAILED).stderr


@pytest.mark.extended
def test_doctor_names_a_copy_of_the_manifest(node: Node) -> None:
    node.manifest.with_suffix(".bak").write_text(node.manifest.read_text())
    assert "etcd.bak" in node.doctor()["text"]
    node.cluster.stop(0)
    timeouts = "--dial-timeout=200ms --command-timeout=300ms"
    assert "etcd.bak" in node.kvorum(f"doctor {timeouts}", FAILED).stderr


@pytest.mark.extended
@pytest.mark.parametrize(
    ("name", "mode", "text"),
    [
        ("etcd.yaml", 0, "run as root"),
        ("etcd.yaml", 0o600, "etcd.yaml, line 2: "),
        ("etcd.bak", 0, "etcd.bak cannot be read"),
    ],
)
def test_unreadable_manifest_is_named(name: str, mode: int, text: str, tmp_path: Path) -> None:
    if reason := why_not():
        pytest.skip(reason)
    (manifest := tmp_path / "etcd.yaml").write_text("metadata: {name: etcd}")
    (tmp_path / name).write_text("kind: Pod\nspec: a: b")
    (tmp_path / name).chmod(mode)
    # The command falls back to the default endpoint, so it gets a network of its own.
    unprivileged = ["unshare", "--net", "setpriv", "--bounding-set=-all", "--inh-caps=-all"]
    command = [*unprivileged, *KVORUM_ON_NODE, manifest, "doctor", "--dial-timeout=200ms"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert (done.returncode, text in done.stderr) == (FAILED, True), done.stderr


@pytest.mark.extended
def test_upgrade_tells_kubeadm_too(node: Node) -> None:
    kubectl = Kubectl(node.bin, DOCUMENT, UID)
    assert (
        "would drop the new" in node.kvorum("upgrade run --local --yes --to=3.7 --dry-run").stderr
    )
    node.kvorum("upgrade run --local --yes --to=3.6")
    assert "imageTag: 3.6.16-0" in kubectl.document
