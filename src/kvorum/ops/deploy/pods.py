"""Building blocks of Kubernetes manifests: YAML output, hostPath volumes and workloads."""

import re
from collections.abc import Sequence
from dataclasses import dataclass

lazy import yaml

from kvorum.errors import ConfigError
from kvorum.ops.deploy.paths import flag_paths, has_remote_store
from kvorum.ops.formats.exact_json import Number
from kvorum.ops.formats.invisible import INVISIBLE, visible
from kvorum.ops.node.command_line import flags_of

KUBEADM_PKI = "/etc/kubernetes/pki/etcd"
NAMESPACE = "kube-system"
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
JOB_DEADLINE_S = 3 * 3600
"""No job starts while the previous one runs, so a hung one must be terminated."""
SCRATCH = "/tmp"
NAME_LENGTH_MAX = 253
STOP_S = 120
"""The backup service stores its last changes at SIGTERM."""
BACKUP_REQUESTS = {"cpu": "10m", "memory": "128Mi"}
"""A Pod without requests is among the first to be evicted."""

_LIST_MOUNTS = "cut -d ' ' -f 4,5 /proc/self/mountinfo"
"""The source and the mount point of each."""
_FIRST_MOUNTS = f"{SCRATCH}/kvorum-mounts"

_NODE_NAME = re.compile(r"[a-z0-9]+((-+|\.)[a-z0-9]+)*")
_NO_STRING_IN_GO = re.compile(
    r"[yYnN]|[-+]?_*(0_*[xXoObB][-+\w]+|(\d[\d_]*+\.?|\.)[\d_]*+([eE][-+_\d]+)?|\.(inf|Inf|INF))"
    r"|\d{4}-\d\d?-\d\d?([Tt ].*)?"
)
"""Go's YAML reads these as booleans, numbers or times. PyYAML would not quote them."""

Document = dict[str, object]


def as_yaml(document: Document, *, allow_unicode: bool = False) -> str:
    """Return YAML that `kubectl apply` and the kubelet parse as intended."""

    class Dumper(yaml.SafeDumper):
        def represent_str(self, data: str) -> yaml.ScalarNode:
            style = "|" if "\n" in data else "'" if _NO_STRING_IN_GO.fullmatch(data) else None
            # Only this style has escapes. Unescaped, YAML takes these two for line breaks.
            if INVISIBLE.search(data) or re.search("[\u2028\u2029]", data):
                style = '"'
            return self.represent_scalar("tag:yaml.org,2002:str", str(data), style)

        def represent_number(self, data: Number) -> yaml.ScalarNode:
            tag = self.resolve(yaml.ScalarNode, data.text, (True, False))
            return self.represent_scalar(tag, data.text)

    Dumper.add_multi_representer(str, Dumper.represent_str)
    Dumper.add_representer(str, Dumper.represent_str)
    Dumper.add_representer(Number, Dumper.represent_number)
    return visible(
        yaml.dump(
            document, Dumper=Dumper, sort_keys=False, width=1_000, allow_unicode=allow_unicode
        )
    )


@dataclass(frozen=True)
class HostPath:
    """A hostPath volume, mounted at the same path in the container."""

    name: str
    path: str
    is_file: bool = False
    """A file is mounted read-only; a directory is created if it is missing."""

    def mount(self) -> Document:
        read_only: Document = {"readOnly": True} if self.is_file else {}
        return {"name": self.name, "mountPath": self.path, **read_only}

    def volume(self) -> Document:
        kind = "File" if self.is_file else "DirectoryOrCreate"
        return {"name": self.name, "hostPath": {"path": self.path, "type": kind}}


def host_paths(args: Sequence[str], given: Sequence[HostPath] = ()) -> list[HostPath]:
    """Return `given`, and a volume for each path in the flags that no other volume holds."""
    volumes = list(given)
    for path in flag_paths(args):
        if not path.is_below(*(volume.path for volume in volumes)):
            is_taken = any(volume.name == path.flag for volume in volumes)
            name = f"{path.flag}-{len(volumes)}" if is_taken else path.flag
            volumes.append(HostPath(name, path.path, path.is_file))
    return volumes


def container_command(args: Sequence[str]) -> list[str]:
    """Escape a command line: the kubelet expands `$(NAME)`, and reads `$$` as `$`."""
    return [word.replace("$", "$$") for word in args]


@dataclass(frozen=True, kw_only=True)
class CronJob:
    """A CronJob that runs on a control plane node, next to its member."""

    name: str
    schedule: str
    """In Kubernetes' cron dialect and the controller manager's time zone, usually UTC."""
    image: str
    args: Sequence[str]
    state_dir: str
    """The directory on the node for the command's journal."""

    def text(self) -> str:
        state = [HostPath("state", self.state_dir)]
        env = [{"name": "XDG_STATE_HOME", "value": self.state_dir}]
        pod = _control_plane_pod(self.name, self.image, self.args, state, {"env": env})
        job = {
            "backoffLimit": 0,  # a retry on another node has no journal
            "activeDeadlineSeconds": JOB_DEADLINE_S,
            "template": {"spec": {"restartPolicy": "Never", **pod}},
        }
        spec: Document = {
            "schedule": self.schedule,
            "concurrencyPolicy": "Forbid",
            "jobTemplate": {"spec": job},
        }
        metadata = {"name": self.name, "namespace": NAMESPACE}
        return as_yaml(
            {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": spec}
        )


@dataclass(frozen=True, kw_only=True)
class Deployment:
    """One Pod on a control plane node, next to its member. It needs no API server to keep running.

    kubeadm keeps the CAs' keys beside the client's files, so only single files are mounted. Such a
    mount keeps the old file if that is moved away or replaced on the node, which changes its path
    in the mount table. The liveness probe then fails, and the next container gets the new file.
    """

    name: str
    image: str
    args: Sequence[str]
    status_port: int
    node: str = ""
    """The name of the only node that may run it; empty for any of the control plane."""

    def text(self) -> str:
        start = f'{_LIST_MOUNTS} | sha256sum > {_FIRST_MOUNTS} && exec "$0" "$@"'
        container: Document = {
            "command": ["sh", "-c", start, *container_command(self.args)],
            "resources": {"requests": BACKUP_REQUESTS},
            "ports": [{"name": "metrics", "containerPort": self.status_port}],
            "readinessProbe": {
                "httpGet": {"path": "/health", "port": "metrics"},
                "timeoutSeconds": 5,
            },
            # Not /health: a restart during an outage would drop the changes that wait for a store.
            "livenessProbe": {
                "exec": {"command": ["sh", "-c", f"{_LIST_MOUNTS} | sha256sum -c {_FIRST_MOUNTS}"]},
                "periodSeconds": 30,
                "timeoutSeconds": 10,
                "failureThreshold": 4,  # time to write all files of a renewal
            },
        }
        pod = {
            "automountServiceAccountToken": False,
            "terminationGracePeriodSeconds": STOP_S,
            **({"affinity": _affinity_to(self.node)} if self.node else {}),
            **_control_plane_pod(self.name, self.image, self.args, [], container),
        }
        label = "app.kubernetes.io/name"
        spec = {
            "replicas": 1,
            "strategy": {"type": "Recreate"},  # a store has one writer
            "selector": {"matchLabels": {label: self.name}},
            "template": {"metadata": {"labels": {label: self.name}}, "spec": pod},
        }
        metadata = {"name": self.name, "namespace": NAMESPACE}
        return as_yaml(
            {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec}
        )


def _control_plane_pod(
    name: str, image: str, args: Sequence[str], given: Sequence[HostPath], fields: Document
) -> Document:
    """Return the spec of a Pod that runs `args`. `fields` go into its container."""
    paths = host_paths(args, given)
    mounts, volumes = [path.mount() for path in paths], [path.volume() for path in paths]
    if all(path.path != SCRATCH for path in paths):
        mounts.insert(0, {"name": "scratch", "mountPath": SCRATCH})
        volumes.insert(0, {"name": "scratch", "emptyDir": {}})
    container: Document = {
        "name": name,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": container_command(args),
        "volumeMounts": mounts,
        **fields,
    }
    if has_remote_store(args) or "user" in flags_of(args):  # their credentials
        container["envFrom"] = [{"secretRef": {"name": name, "optional": True}}]
    return {
        "hostNetwork": True,  # the member listens on the node's own 127.0.0.1
        "dnsPolicy": "ClusterFirstWithHostNet",  # a store may be a Service of the cluster
        "nodeSelector": {CONTROL_PLANE: ""},
        "tolerations": [{"key": CONTROL_PLANE, "operator": "Exists"}],
        "containers": [container],
        "volumes": volumes,
    }


def _affinity_to(node: str) -> Document:
    """Select a node by its name, which its label `kubernetes.io/hostname` need not equal."""
    if len(node) > NAME_LENGTH_MAX or not _NODE_NAME.fullmatch(node):
        raise ConfigError(f"{node!r} is not the name of a node; see `kubectl get nodes`")
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
    required = {"nodeSelectorTerms": [term]}
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}
