"""The chart's pages under the real kubelet, with the release's image: install, and lose a volume.

This covers what tests/chart/ cannot: the image, `fsGroup`, seccomp, Secret mounts and `exec`.
"""

import json
import tarfile

import pytest

from tests.node.test_procedures import CONFIGURATION, Node
from tests.support.chart.cluster import COREFILE, documented_steps
from tests.support.release.containers import ROOT, require_image
from tests.support.stock import require_helm

pytestmark = pytest.mark.node

DNS_ADDRESS = "10.96.0.10"
"""Where kubeadm's kubelet sends the Pods' lookups."""
# The images of the addons are stubs. So CoreDNS runs on the node, and one rule does kube-proxy's
# work for the only Service that the members use.
ADDONS = f"""
mkdir -p .kube && cp /etc/kubernetes/admin.conf .kube/config
kubectl --namespace=kube-system scale deployment/coredns --replicas=0
install helm coredns /usr/bin
ip address add {DNS_ADDRESS}/32 dev lo
systemd-run --unit=coredns --property=Restart=always /usr/bin/coredns -conf /root/Corefile
iptables -t nat -A PREROUTING -d 10.96.0.1 -p tcp --dport 443 -j DNAT --to 10.0.2.15:6443
kubectl taint nodes --all node-role.kubernetes.io/control-plane-
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
"""
DIAGNOSIS = """
kubectl get pods,pvc --output=wide; kubectl get events | tail --lines=30
journalctl --unit=coredns --unit=kubelet --lines=30 --no-pager --output=cat
grep --no-filename 'kvorum pod' /var/log/pods/default_*/*/*.log | tail --lines=60
tail --lines=10 /var/log/pods/default_*/*/*.log
"""


def create_volume(node, name):
    """A `local` volume, because the kubelet applies no `fsGroup` to a `hostPath`."""
    linux = {"key": "kubernetes.io/os", "operator": "In", "values": ["linux"]}
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "8Gi"},
        "local": {"path": f"/mnt/{name}"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [linux]}]}},
    }
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}}
    node.output(f"mkdir /mnt/{name}")
    node.kubectl(
        f"create --validate=false --filename=- <<< '{json.dumps(volume | {'spec': spec})}'"
    )


def prepare(node, work):
    with tarfile.open(work / "chart.tar", "w", dereference=True) as tar:
        tar.add(ROOT / "deploy/chart", "deploy/chart")
    access = "/etc/kubernetes/admin.conf kubernetes-admin@kubernetes"
    (work / "Corefile").write_text(COREFILE.format(address=DNS_ADDRESS, access=access))
    image, programs = require_image("3.6"), require_helm()
    node.upload(image, programs / "helm", programs / "coredns")
    node.upload(work / "chart.tar", work / "Corefile")
    node.run(f"tar -xf chart.tar && ctr --namespace=k8s.io images import {image.name}")
    node.output(f"cat > kubeadm.yaml <<END\n{CONFIGURATION}END")
    node.run("kubeadm init --config=kubeadm.yaml --ignore-preflight-errors=NumCPU")
    node.run(ADDONS)
    for number in range(4):  # the last one replaces the lost one
        create_volume(node, f"disk{number}")


def follow(node, heading):
    steps = [step for step in documented_steps() if step.heading == heading]
    assert steps
    for step in steps:
        node.run(step.command)


def voters(node):
    listed = json.loads(node.kubectl("exec etcd-0 -- etcdctl member list --write-out=json"))
    return {one["name"]: one["ID"] for one in listed["members"] if not one.get("isLearner")}


def test_chart_installs_and_replaces_a_lost_volume(tmp_path):
    with Node(ROOT / "build/node/disk.img", tmp_path) as node:
        try:
            prepare(node, tmp_path)
            follow(node, "Install")
            before = voters(node)
            assert before.keys() == {"etcd-0", "etcd-1", "etcd-2"}
            assert node.kubectl("exec etcd-0 -- stat -L -c %a /etc/etcd/member/tls.key") == "440"
            follow(node, "Replace a lost volume")
            after = voters(node)
            assert {name for name in before if before[name] != after[name]} == {"etcd-1"}
            assert node.kubectl("exec etcd-1 -- etcdctl get greeting --print-value-only") == "hello"
            restarts = "'--output=jsonpath={.items[*].status.containerStatuses[0].restartCount}'"
            assert node.kubectl(f"get pods etcd-0 etcd-1 etcd-2 {restarts}") == "0 0 0"
        except AssertionError:
            print(node.attempt(f"set +e\n{DIAGNOSIS}").stdout)
            raise
