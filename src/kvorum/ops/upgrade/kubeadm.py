"""The etcd image in kubeadm's ClusterConfiguration, read and written through `kubectl`.

kubeadm regenerates the etcd manifest from the ConfigMap kube-system/kubeadm-config. An image that
only the manifest names is therefore lost at the next `kubeadm upgrade`, which would start stock
etcd on Kvorum's data. Nothing here is journaled: each run compares the two again.

Source: kubernetes.io, "kubeadm Configuration (v1beta4)" and "Reconfiguring a kubeadm cluster".
"""

import asyncio
import json
import os
import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from shutil import which
from typing import Any, Final

from kvorum.client import Client
from kvorum.errors import ConfigError, WireError
from kvorum.ops.deploy.image_names import (
    KUBEADM_KEYS,
    KUBEADM_RULE,
    is_kubeadm_etcd_image,
    kubeadm_keys,
    tag_of,
)
from kvorum.ops.deploy.pods import as_yaml
from kvorum.ops.formats.documents import parse_object
from kvorum.ops.node.command_line import is_kvorum
from kvorum.ops.node.static_pod import StaticPod
from kvorum.ops.operation.errors import OperationError, ProgressCallback
from kvorum.ops.operation.polling import poll_until
from kvorum.ops.status.cluster_status import ClusterView
from kvorum.ops.upgrade.preflight import PreflightFinding, Unchecked
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.runtime import run_tool
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import RangeRequest

KUBEADM: Final = "kubeadm"
"""The program, and the name of its check for --skip-check."""
CONFIG_MAP: Final = "the ConfigMap kube-system/kubeadm-config"
COMMAND_S_MAX: Final = 60.0
RETRY_S: Final = 2.0
"""kubectl competes for the CPU with the API server that it waits for."""

_URL: Final = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config"
_DOCUMENT: Final = "ClusterConfiguration"


@dataclass(frozen=True, slots=True)
class Configuration:
    """One version of the ConfigMap."""

    config_map: dict[str, Any]
    document: dict[str, Any]
    """The ClusterConfiguration in it."""
    local: dict[str, Any] | None
    """Its `etcd.local`; None with an external etcd, whose image kubeadm does not choose."""

    @property
    def keys(self) -> dict[str, str]:
        """The keys of `etcd.local` that name an image."""
        local = self.local or {}
        return {key: str(local[key]) for key in KUBEADM_KEYS if local.get(key)}

    @property
    def default_repository(self) -> str:
        return str(self.document.get("imageRepository") or "registry.k8s.io")

    @property
    def image(self) -> str:
        """The image that kubeadm would start; without a tag if it chooses that itself."""
        repository = self.keys.get("imageRepository", self.default_repository)
        return f"{repository}/etcd:{self.keys.get('imageTag', '')}".removesuffix(":")

    def keys_for(self, image: str, *, is_stock: bool) -> dict[str, str]:
        """Return the `imageRepository` and `imageTag` that make kubeadm start `image`.

        For stock etcd, a value that is kubeadm's default is left out, so that kubeadm goes on
        choosing it in later upgrades.
        """
        keys, defaults = kubeadm_keys(image), {}
        assert keys
        if is_stock:
            tag = tag_of(self.stock_image())
            defaults = {"imageRepository": self.default_repository, "imageTag": tag}
        return {key: text for key, text in keys.items() if text != defaults.get(key)}

    def stock_image(self) -> str:
        """Return the etcd image of this version of Kubernetes; empty if kubeadm does not tell."""
        version = str(self.document.get("kubernetesVersion"))
        if re.match(r"v?\d", version):  # kubeadm would look up a label, such as `stable`, online
            with suppress(OperationError):
                args = ("config", "images", "list", f"--kubernetes-version={version}")
                images = run_tool(KUBEADM, *args, timeout_s=COMMAND_S_MAX)
                return next(filter(is_kubeadm_etcd_image, images.split()), "")
        return ""


@dataclass(frozen=True, slots=True)
class Kubeadm:
    """A control plane node of kubeadm, on which a member runs as `pod`."""

    pod: StaticPod
    member_id: int
    runs_kvorum: bool
    stored: KeyValue
    """The ConfigMap as this etcd has it."""

    @classmethod
    async def find(cls, client: Client, view: ClusterView, manifest: Path) -> Kubeadm | None:
        """Return None if this is no such node of this cluster. Raises WireError."""
        if not (pod := StaticPod.read(manifest)) or not (key := _key_in_etcd(manifest)):
            return None
        for member in view.members:
            process = find_process(view.id, member.id)
            if process and (args := process.args())[-len(pod.args) :] == pod.args:
                request = RangeRequest(key=os.fsencode(key), serializable=True)
                for stored in (await client.kv.range(request)).kvs:
                    return cls(pod, member.id, is_kvorum(args), stored)
        return None

    def read(self, timeout_s: float = COMMAND_S_MAX) -> Configuration:
        """Return the ConfigMap. Raises OperationError."""
        try:
            config_map = json.loads(self._kubectl("get", f"--raw={_URL}", timeout_s=timeout_s))
            document = parse_object(config_map["data"][_DOCUMENT].encode(), _DOCUMENT)
            if not document:
                raise ConfigError(f"{_DOCUMENT} is empty")
            etcd = document.get("etcd") or {}
            local = None if etcd.get("external") else dict(etcd.get("local") or {})
            metadata = config_map["metadata"]
            # KUBECONFIG may lead to any cluster, so check that kubectl has read the object that
            # this etcd stores. Its UID must occur in the stored value. If the API server encrypts
            # that, compare the resourceVersion instead, which is the key's mod revision.
            is_own = metadata["uid"].encode() in self.stored.value or (
                self.stored.value.startswith(b"k8s:enc:")
                and int(metadata["resourceVersion"]) == self.stored.mod_revision
            )
        except ConfigError as error:
            raise OperationError(f"{error}; repair that entry of the ConfigMap") from None
        except ValueError, LookupError, TypeError, AttributeError:
            raise OperationError(
                f"the ConfigMap has no valid {_DOCUMENT}; repair that entry"
            ) from None
        if not is_own:
            raise OperationError("kubectl reaches another cluster; unset or correct KUBECONFIG")
        return Configuration(config_map, document, local)

    def write(self, old: Configuration, keys: dict[str, str], *, dry_run: bool = False) -> None:
        """Replace the keys, unless the ConfigMap has changed since `old`. Raises OperationError."""
        rest = {key: value for key, value in (old.local or {}).items() if key not in old.keys}
        document = old.document | {"etcd": {"local": rest | keys}}
        # It still has its resourceVersion, which the API server takes as a precondition.
        new = old.config_map | {"data": old.config_map["data"] | {_DOCUMENT: as_yaml(document)}}
        url = f"{_URL}?dryRun=All" if dry_run else _URL
        self._kubectl("replace", f"--raw={url}", "--filename=-", stdin=json.dumps(new))

    def plan(self, image: str, *, is_stock: bool) -> tuple[str, Sequence[PreflightFinding]] | None:
        """Return the change that an image needs, if any, and what stands in its way.

        Returns None if the ConfigMap calls this etcd external, and so has no say in its image.
        """
        step, findings = f"make {CONFIG_MAP} name {image}", list[PreflightFinding]()
        try:
            old = self.read()
        except OperationError as error:
            old = None
            remedy = (
                "The command tries again after it has restarted the last member, and fails if it"
                " cannot update the ConfigMap then"
            )
            findings.append(Unchecked("", f"{CONFIG_MAP} cannot be read: {error}", remedy))
        if old and old.local is None:
            return None
        if not is_kubeadm_etcd_image(image):
            problem = f"`kubeadm upgrade` cannot use the name {image}"
            return "", [PreflightFinding("", problem, f"Name the image {KUBEADM_RULE}")]
        if old is None:
            return step, findings
        if (keys := old.keys_for(image, is_stock=is_stock)) == old.keys:
            return "", []
        try:
            self.write(old, keys, dry_run=True)
        except OperationError as error:
            remedy = "Set KUBECONFIG to an administrator's kubeconfig file"
            findings.append(
                PreflightFinding("", f"{CONFIG_MAP} cannot be changed: {error}", remedy)
            )
        return f"{step} ({describe_keys(keys)})", findings

    def _kubectl(self, *args: str, stdin: str = "", timeout_s: float = COMMAND_S_MAX) -> str:
        return run_tool(*_kubectl_for(self.pod.path), *args, stdin=stdin, timeout_s=timeout_s)


async def tell_kubeadm(
    client: Client, view: ClusterView, manifest: Path, wait_s: float, report: ProgressCallback
) -> None:
    """Make the ConfigMap name the manifest's image, and read it back.

    Raises:
        OperationError: that has failed until the timeout.
    """

    async def look() -> str | None:  # why to try again, or None when done
        try:
            if (node := await Kubeadm.find(client, view, manifest)) is None:
                raise OperationError(
                    f"no etcd member on this machine runs with the arguments in {manifest}; check"
                    " that the kubelet has started that Pod"
                )
            old = await asyncio.to_thread(node.read)
            if old.local is None:
                return None
            if not is_kubeadm_etcd_image(node.pod.image):
                raise OperationError(
                    f"kubeadm cannot name {node.pod.image} in its configuration; name the image"
                    f" {KUBEADM_RULE}"
                )
            keys = old.keys_for(node.pod.image, is_stock=not node.runs_kvorum)
            if keys != old.keys:
                await asyncio.to_thread(node.write, old, keys)
                node = await Kubeadm.find(client, view, manifest) or node  # at its new revision
                if (await asyncio.to_thread(node.read)).keys != keys:
                    raise OperationError(
                        "the change was not kept: the ConfigMap names another image"
                    )
        except (OperationError, WireError) as error:
            await asyncio.sleep(RETRY_S)
            return str(error)
        report(f"{CONFIG_MAP} names {node.pod.image} ({describe_keys(keys)})")
        return None

    failure = f"{CONFIG_MAP} could not be updated"
    if which("kubectl") is None:
        raise OperationError(f"{failure}, because kubectl is not in PATH")
    # The API server returns only some time after its etcd. Until then, any error may pass.
    report(f"updating {CONFIG_MAP}; waiting up to {wait_s:g} s for the API server")
    await poll_until(look, wait_s, failure, lambda why: report(f"  {why}"))


def describe_other_writers(manifest: Path, change: str, *, has_config_map: bool) -> str:
    """Return who else must know of a change to the manifest, which this program cannot find out."""
    if has_config_map:
        return (
            "note: if kubespray, Cluster API or a file configures kubeadm here, set"
            f" {change} there too"
        )
    return (
        f"warning: no kubeadm-config names this Pod's image. Set {change} in whatever writes"
        f" {manifest}, such as a kubeadm configuration file or a playbook. Otherwise its next run"
        ' starts the old etcd, which may not open the data. See "Other installers" in'
        " docs/reference/kubeadm.md"
    )


def describe_keys(keys: dict[str, str]) -> str:
    """Return what `etcd.local` has, or is to have."""
    return ", ".join(f"etcd.local.{key}: {keys.get(key, 'unset')}" for key in KUBEADM_KEYS)


def edit_by_hand(manifest: Path, image: str) -> str:
    """Return how to make the ConfigMap name an image without this program."""
    keys = kubeadm_keys(image)
    wanted = describe_keys(keys) if keys else f"an image named {KUBEADM_RULE}"
    kubectl = shlex.join(_kubectl_for(manifest))
    return f"`{kubectl} -n kube-system edit configmap kubeadm-config` and set {wanted}"


def _key_in_etcd(manifest: Path) -> str:
    """Return the ConfigMap's key; empty on a node without a control plane, which cannot set it."""
    api_server = StaticPod.read(manifest.with_name("kube-apiserver.yaml"))
    if not (api_server or os.path.exists(_admin_conf(manifest))):
        return ""
    prefix = (api_server.settings if api_server else {}).get("etcd-prefix", "/registry")
    return str(PurePosixPath("/", prefix, "configmaps/kube-system/kubeadm-config"))


def _kubectl_for(manifest: Path) -> list[str]:
    if os.environ.get("KUBECONFIG") or not os.access(_admin_conf(manifest), os.R_OK):
        return ["kubectl"]
    return ["kubectl", f"--kubeconfig={_admin_conf(manifest)}"]


def _admin_conf(manifest: Path) -> Path:
    return manifest.absolute().parent.parent / "admin.conf"
