"""The real kubeadm's etcd phases of `init`, `join --control-plane`, `upgrade` and `reset`.

kubeadm insists on fixed ports and paths, and on an address other than 127.0.0.1. So each node is a
network namespace without a route to anywhere else, and a directory for `kubeadm --rootfs`. The test
plays the kubelet: an image is this checkout with the variables of its Containerfile.
"""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvorum.ops.deploy.image_names import kubeadm_keys, release_image_name
from kvorum.proto.versions import server_version
from tests.support.kubernetes.control_plane import wait_for_kubernetes
from tests.support.kubernetes.kubeadm import (
    STOCK_IMAGE,
    Node,
    init,
    local_etcd,
    nodes,
    register,
)
from tests.support.ops_cli import NOT_CHECKED, kvorum

__all__ = ["nodes"]  # fixtures

SHARED_FILES = ("ca", "front-proxy-ca", "etcd/ca", "sa")
NO_CRICTL = "--skip-check=image"
UPGRADE = "upgrade node phase control-plane --certificate-renewal=false"
# All are below the member's version, so kubeadm leaves it alone if it can parse them.
TAGS = "v3.1.0 3.1.0-0.5.0 3.1.0-0a.b-c_01.x 3.1.0_a 3.1 3.1.0.1 3.01.0 3.1.0-01 3.1.0-a..b"
TAGS += f" 3.1.0-a_b_c 3.1.0-0@sha256:{'0' * 64} latest"


def join(node: Node, first: Node) -> None:
    (node.config / "pki/etcd").mkdir(parents=True)
    for path in (path for name in SHARED_FILES for path in first.config.glob(f"pki/{name}.*")):
        shutil.copy(path, node.config / path.relative_to(first.config))
    shutil.copy(first.config / "admin.conf", node.root / "discovery.conf")
    node.configure(
        {
            "kind": "JoinConfiguration",
            "controlPlane": {"localAPIEndpoint": {"advertiseAddress": node.address}},
            "discovery": {"file": {"kubeConfigPath": "/discovery.conf"}},
            "nodeRegistration": node.registration(),
        }
    )
    for phase in ("control-plane-prepare certs", "control-plane-prepare kubeconfig"):
        node.kubeadm(f"join phase {phase} --config=/kubeadm.yaml")
    register(node)
    node.kubeadm("join phase etcd-join --config=/kubeadm.yaml", node)


def migrate_to_stock_and_back(node: Node, image: str) -> None:
    node.leave_rootfs()
    before = node.cluster_configuration()
    assert "comes with etcd 3.6, but imageTag" in " ".join(node.kvorum("doctor").split())
    back = f"migrate --local --yes --to=etcd --image={STOCK_IMAGE}"
    plan = node.kvorum(f"{back} --dry-run", NOT_CHECKED)  # there is no crictl
    assert "imageRepository: unset, etcd.local.imageTag: 3.5.37-0" in plan
    assert node.cluster_configuration() == before
    node.kvorum(f"{back} {NO_CRICTL}")
    local = {"dataDir": "/var/lib/etcd", "imageTag": "3.5.37-0"}  # not kubeadm's own version
    assert node.cluster_configuration() == before | {"etcd": {"local": local}}

    # The same state as after a kill between the last member and the ConfigMap.
    node.kvorum(f"migrate --local --image={image} {NO_CRICTL}")  # without consent
    assert "run `kvorum migrate --local --yes`" in re.sub(r"`\S*/", "`", node.kvorum("doctor"))
    node.kvorum("migrate --local --yes")
    assert node.cluster_configuration() == before


def migrate_at_once(nodes: list[Node], image: str) -> None:
    words = f"migrate --local --yes --image={image} {NO_CRICTL}"
    with ThreadPoolExecutor() as pool:
        outputs = [*pool.map(lambda node: node.kvorum(words), nodes)]
    assert sum("All members run Kvorum" in text for text in outputs) == 1
    assert all("if kubespray, Cluster API or a file" in text for text in outputs)
    assert kubeadm_keys(image).items() <= nodes[0].cluster_configuration()["etcd"]["local"].items()


def upgrade(node: Node, minor: str) -> None:
    node.set_image_keys(local_etcd(minor))
    assert 'Component "etcd" upgraded successfully' in node.kubeadm(UPGRADE, node)
    assert_runs(node, minor)


def assert_runs(node: Node, minor: str) -> None:
    assert node.container()["image"] == release_image_name(server_version(minor))
    wait_for_kubernetes(lambda: node.sync_pods() and node.probe_etcd(), "a probe fails")
    assert node.etcd_versions()["etcdserver"] == str(server_version(minor))


def reset(node: Node, first: Node) -> None:
    # kubeadm may read a node's address from the mirror Pod of its API server.
    api_server = (first.config / "manifests/kube-apiserver.yaml").read_text()
    assert node._mirror("kube-apiserver", api_server.replace(first.address, node.address))
    node.kubeadm("reset phase remove-etcd-member")
    node.manifest.unlink()  # as the phase cleanup-node does
    node.close()
    shutil.rmtree(node.root / "var/lib/etcd")
    wait_for_kubernetes(first.probe_etcd, "no leader")  # the removed member may have led
    assert node.address not in first.kvorum("migrate --local")  # which lists the members


@pytest.mark.extended
def test_three_nodes_join_migrate_at_once_reset_and_upgrade(nodes: list[Node]) -> None:
    first, second, third = nodes
    init(first, is_stock=True)
    first.leave_rootfs()
    for node in (second, third):
        join(node, first)
        node.leave_rootfs()
    migrate_at_once(nodes, release_image_name(server_version("3.5")))
    reset(third, first)
    third.kubeadm("join phase etcd-join --config=/kubeadm.yaml", third)
    for node in nodes:
        assert_runs(node, "3.5")
    upgrade(first, "3.6")


@pytest.mark.extended
def test_one_node_migrates_both_ways_and_kubeadm_upgrades_our_manifest(nodes: list[Node]) -> None:
    init(node := nodes[0])
    migrate_to_stock_and_back(node, release_image_name(server_version("3.5")))
    words = ("deploy", "etcd.yaml", f"{node.name}={node.address}", "--", "--emulated-version=3.5")
    node.manifest.write_text(kvorum(*words).stdout)
    assert_runs(node, "3.5")
    upgrade(node, "3.6")


@pytest.mark.extended
def test_rule_for_image_names_is_kubeadms(nodes: list[Node]) -> None:
    init(node := nodes[0], "3.6")
    node.leave_rootfs()
    assert re.search("kubeadm-config .* OK", node.kvorum("doctor --sample-time=0"))
    for tag in TAGS.split():
        node.set_image_keys({"imageTag": tag})
        is_valid = bool(kubeadm_keys(f"localhost/kvorum/etcd:{tag}"))
        output = node.kubeadm(UPGRADE, node, code=0 if is_valid else 1)
        assert ("is older than" if is_valid else "as a semantic version") in output
    assert re.search("kubeadm-config .* invalid tag", node.kvorum("doctor --sample-time=0"))
