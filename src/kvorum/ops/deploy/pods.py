"""Building blocks of Kubernetes manifests: YAML output, hostPath volumes and CronJobs."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from kvorum.errors import ConfigError
from kvorum.ops.command_line import flags_of
from kvorum.ops.deploy.paths import flag_paths, has_remote_store

KUBEADM_PKI = "/etc/kubernetes/pki/etcd"
NAMESPACE = "kube-system"
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
JOB_DEADLINE_S = 3 * 3600
"""No job starts while the previous one runs, so a hung one must be terminated."""
SCRATCH = "/tmp"
NAME_LENGTH_MAX = 253

_NODE_NAME = re.compile(r"[a-z0-9]+((-+|\.)[a-z0-9]+)*")
_NO_STRING_IN_GO = re.compile(
    r"[yYnN]|[-+]?_*(0_*[xXoObB][-+\w]+|(\d[\d_]*+\.?|\.)[\d_]*+([eE][-+_\d]+)?|\.(inf|Inf|INF))"
    r"|\d{4}-\d\d?-\d\d?([Tt ].*)?"
)
"""Go's YAML reads these as booleans, numbers or times. PyYAML would not quote them."""

Document = dict[str, object]


def as_yaml(document: Document, *, allow_unicode: bool = False) -> str:
    """Return YAML that `kubectl apply` and the kubelet parse as intended."""
    import yaml  # noqa: PLC0415 - it takes longer to load than the rest

    class Dumper(yaml.SafeDumper):
        def represent_str(self, data: str) -> yaml.ScalarNode:
            style = "|" if "\n" in data else "'" if _NO_STRING_IN_GO.fullmatch(data) else None
            if re.search("[\x85\u2028\u2029]", data):  # unescaped, YAML takes them for line breaks
                style = '"'
            return self.represent_scalar("tag:yaml.org,2002:str", data, style)

    Dumper.add_representer(str, Dumper.represent_str)
    return str(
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
    node: str = ""
    """The name of the only node that may run it; empty for any of the control plane."""
    state_dir: str = ""
    """The directory on the node for the command's journal."""

    def text(self) -> str:
        job = {
            "backoffLimit": 0 if self.state_dir else 1,  # a retry on another node has no journal
            "activeDeadlineSeconds": JOB_DEADLINE_S,
            "template": {"spec": self._pod()},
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

    def _pod(self) -> Document:
        paths = host_paths(self.args, [HostPath("state", self.state_dir)] if self.state_dir else [])
        mounts, volumes = [path.mount() for path in paths], [path.volume() for path in paths]
        if all(path.path != SCRATCH for path in paths):
            mounts.insert(0, {"name": "scratch", "mountPath": SCRATCH})
            volumes.insert(0, {"name": "scratch", "emptyDir": {}})
        container: Document = {
            "name": self.name,
            "image": self.image,
            "imagePullPolicy": "IfNotPresent",
            "command": container_command(self.args),
            "volumeMounts": mounts,
        }
        if self.state_dir:
            container["env"] = [{"name": "XDG_STATE_HOME", "value": self.state_dir}]
        if has_remote_store(self.args) or "user" in flags_of(self.args):  # their credentials
            container["envFrom"] = [{"secretRef": {"name": self.name, "optional": True}}]
        return {
            "restartPolicy": "Never",
            "hostNetwork": True,  # the member listens on the node's own 127.0.0.1
            "dnsPolicy": "ClusterFirstWithHostNet",  # a store may be a Service of the cluster
            "nodeSelector": {CONTROL_PLANE: ""},
            **({"affinity": _affinity_to(self.node)} if self.node else {}),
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
