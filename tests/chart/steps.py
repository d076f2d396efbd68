"""What the scenarios do to a release, and what they read from it."""

import json
import re

from tests.chart import writer
from tests.support.programs import run_program

UPGRADE = "helm upgrade etcd deploy/chart --reset-then-reuse-values"
ROLLOUT = "kubectl rollout status statefulset/etcd"


def create_writer(operator):
    user = {"runAsUser": 1002, "runAsGroup": 1002, "fsGroup": 1002, "runAsNonRoot": True}
    container = {
        "name": "main",
        "image": "any",
        "command": ["python", "-P", writer.__file__],
        "env": [{"name": "PASSWORD", "value": operator.password}],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "files", "mountPath": "/tls"}],
    }
    spec = {
        "containers": [container],
        "volumes": [{"name": "files", "secret": {"secretName": "etcd-client"}}],
        "enableServiceLinks": False,
        "securityContext": user | {"seccompProfile": {"type": "RuntimeDefault"}},
    }
    operator.create("pods", "writer", spec=spec)


class Writes:
    """The Pod `writer`, and what its log says."""

    def __init__(self, operator):
        self._operator = operator
        create_writer(operator)
        self.wait()

    def outcomes(self, kind):
        return re.findall(rf"^{kind} (.+)\n", self._operator.pod("writer").log, re.MULTILINE)

    def wait(self):
        wanted = len(self.outcomes("acknowledged")) + 10
        self._operator.wait(lambda: len(self.outcomes("acknowledged")) >= wanted, "no writes")

    def assert_kept(self, replicas=3):
        """Writes go on, and every member has every acknowledged one."""
        self.wait()
        acknowledged = {f"writer/{number}" for number in self.outcomes("acknowledged")}
        for ordinal in range(replicas):
            get = f"kubectl exec etcd-{ordinal} -- etcdctl get --prefix --keys-only writer/"
            assert not acknowledged - set(self._operator.attempt(get).stdout.split())
        print(f"{len(acknowledged)} writes acknowledged; failed: {self.outcomes('failed')}")


def voters(operator, pod="etcd-0"):
    """Return the cluster's ID, and its members' by name; nothing unless all of them vote."""
    done = operator.attempt(f"kubectl exec {pod} -- etcdctl member list --write-out=json")
    listed = json.loads(done.stdout) if done.returncode == 0 else {"members": [{"isLearner": 1}]}
    if any(member.get("isLearner") for member in listed["members"]):
        return {}
    ids = {member["name"]: member["ID"] for member in listed["members"]}
    return ids | {"cluster": listed["header"]["cluster_id"]}


def revision(operator):
    response = operator.run("kubectl exec etcd-0 -- etcdctl get greeting --write-out=json")
    return json.loads(response)["header"]["revision"]


def changed(before, after):
    return {name for name in before | after if before.get(name) != after.get(name)}


def lose_volumes(operator, *ordinals, name="etcd"):
    """Kill the Pods at once, as a failing disk or node does."""
    old = [operator.pod(f"{name}-{ordinal}") for ordinal in ordinals]
    operator.run(f"kubectl delete pvc --wait=false {' '.join(f'data-{pod.name}' for pod in old)}")
    kill(operator, *old)


def kill(operator, *pods):
    api, send = f"/api/v1/namespaces/{operator.namespace}", operator.kubelet.send

    def is_replaced(pod):
        # The StatefulSet may create the Pod just before its old claim is gone, and no new claim.
        new = send("GET", f"{api}/pods/{pod.name}")
        if new and not send("GET", f"{api}/persistentvolumeclaims/data-{pod.name}"):
            options = {"preconditions": {"uid": new["metadata"]["uid"]}}
            send("DELETE", f"{api}/pods/{pod.name}", options)
        return operator.pod(pod.name) is not pod

    for pod in pods:
        operator.plane.request("DELETE", f"{api}/pods/{pod.name}", {"gracePeriodSeconds": 0})
    operator.wait(lambda: all(map(is_replaced, pods)), "no new Pod")


def wait_until_whole(operator, replicas=3):
    for ordinal in range(replicas):
        operator.wait_for_log(f"etcd-{ordinal}", "the member votes")
    operator.run(ROLLOUT)


def are_connected(operator):
    """Return whether each of the three members has both of its peers' streams."""
    logs = [operator.pod(f"etcd-{ordinal}").log for ordinal in range(3)]
    return all(log.count("became active") - log.count("became inactive") == 2 for log in logs)


def is_unrouted(pod):
    """Return whether kube-proxy sends no new connection to the Pod."""
    return f"{pod.address}:" not in run_program("iptables-save", "--table=nat", check=True).stdout


def scale(operator, replicas):
    operator.run(f"{UPGRADE} --set replicaCount={replicas}")
    wait_until_whole(operator, replicas)
    leaving = " ".join(f"pod/etcd-{ordinal}" for ordinal in range(replicas, 7))
    operator.run(f"kubectl wait --for=delete {leaving} --timeout=3m")
    assert voters(operator).keys() == {"cluster", *(f"etcd-{one}" for one in range(replicas))}


def assert_no_forced_restart(operator):
    assert not [pod.name for pod in operator.pods if pod.restarts or pod.was_killed]


def create_backup_claim(operator):
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    operator.create("persistentvolumeclaims", "backups", spec=spec)


def back_up(operator):
    create_backup_claim(operator)
    operator.follow("Back up a release")


def copy_namespace(original, copy, volumes):
    """Copy the objects and some volumes' content, as a restore into another namespace does."""
    kinds = "pvc,secret,cm,sa,role,rolebinding,service,cronjob,deployment,statefulset"
    items = json.loads(original.attempt(f"kubectl get {kinds} --output=json").stdout)["items"]
    root = original.kubelet.directory / "volumes"
    for item in items:
        name, spec = item["metadata"]["name"], item.get("spec", {})
        item["metadata"], source = {"name": name}, spec.pop("volumeName", None)
        if spec.pop("clusterIPs", ["None"]) != ["None"]:
            del spec["clusterIP"]
        if name not in {"default", "kube-root-ca.crt"}:
            (copy.home / "item").write_text(json.dumps(item))
            uid = copy.run("kubectl create --validate=false -f item -o jsonpath={.metadata.uid}")
        if name in volumes:
            copy.wait((root / uid).exists)
            copy.run(f"cp -a {root / source}/data {root / uid}")
