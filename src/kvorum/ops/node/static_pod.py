"""What the manifest of a static Pod says about its member: image, flags, and files on this node.

Source: kubernetes.io, "PKI certificates and requirements", for kubeadm's file names; "Create
static Pods", for the files that the kubelet reads.
"""

import os
import re
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any, Final

from kvorum.errors import ConfigError
from kvorum.ops.formats.documents import parse_object, read_manifest
from kvorum.ops.node.command_line import flags_of

MANIFEST: Final = "/etc/kubernetes/manifests/etcd.yaml"
_CLIENT_CERTIFICATES: Final = ("healthcheck-client", "../apiserver-etcd-client")
"""kubeadm's names, from the directory of etcd's CA."""
_MANIFEST_BYTES_MAX: Final = 10 * 1024 * 1024
"""The kubelet reads no larger file."""


@dataclass(frozen=True, slots=True)
class StaticPod:
    """The first container of a manifest."""

    path: Path
    image: str
    args: list[str]
    """Its command line, without the program."""
    settings: dict[str, str]
    """Its flags and `ETCD_*` variables, by the name of the flag."""
    mounts: dict[PurePosixPath, Path | None]
    """By mount point: the path on the node; None for a volume that is no hostPath."""

    @classmethod
    def read(cls, path: Path) -> StaticPod | None:
        """Return None if this user cannot read the file, or it is not the manifest of a Pod."""
        try:
            spec = read_manifest(path)["spec"]
            container = spec["containers"][0]
            words = [*(container.get("command") or ())[1:], *(container.get("args") or ())]
            args = [*map(str, words)]
            variables = {
                one["name"].removeprefix("ETCD_").lower().replace("_", "-"): str(one["value"])
                for one in container.get("env") or ()
                if one["name"].startswith("ETCD_") and one.get("value") is not None
            }
            volumes = {one["name"]: one.get("hostPath") for one in spec.get("volumes") or ()}
            mounts = {
                PurePosixPath(one["mountPath"]): Path(host["path"], one.get("subPath") or "")
                if (host := volumes[one["name"]])
                else None
                for one in container.get("volumeMounts") or ()
            }
            return cls(path, str(container["image"]), args, variables | flags_of(args), mounts)
        except OSError, ConfigError, ValueError, LookupError, TypeError, AttributeError:
            return None

    def host_path(self, flag: str) -> Path | None:
        """Return where the file that a flag names is on the node; None if it is not there."""
        inside = PurePosixPath(self.settings.get(flag, ""))
        for point in (inside, *inside.parents):
            if point in self.mounts:
                host = self.mounts[point]
                return host and host / inside.relative_to(point)
        return None

    def connection(self) -> dict[str, str]:
        """Return the connection flags that reach the member; none if the manifest does not tell."""
        # A certificate is valid for the advertised address, but need not be for the others.
        urls = self.settings.get("advertise-client-urls", "").split(",")
        url = next((url for url in urls if url.startswith("http") and "$(" not in url), "")
        if not url.startswith("https://"):
            return {"endpoints": url} if url else {}
        if (ca := self.host_path("trusted-ca-file")) is None:
            return {}
        found = {"endpoints": url, "cacert": str(ca)}
        for name in _CLIENT_CERTIFICATES:
            files = {"cert": f"{name}.crt", "key": f"{name}.key"}
            files = {flag: os.path.normpath(ca.parent / file) for flag, file in files.items()}
            if all(os.access(file, os.R_OK) for file in files.values()):
                return found | files
        return found


def find_copies(manifest: Path) -> list[tuple[str, str]]:
    """Return a problem and its remedy for each other file that defines the same Pod.

    The kubelet reads every file in the directory, unless its name starts with a dot. Of two Pods
    with one name it runs either, and may change its mind later. So an `etcd.yaml.bak` can hide a
    new manifest, or bring stock etcd back on Kvorum's data.
    """
    try:
        pod = _pod_name(read_manifest(manifest))
    except OSError, ConfigError:
        return []
    others = (path for path in manifest.parent.glob("[!.]*") if path.name != manifest.name)
    return [copy for path in sorted(others) if pod and (copy := _as_copy(path, manifest, pod))]


def _as_copy(path: Path, manifest: Path, pod: tuple[str, str]) -> tuple[str, str] | None:
    """Return the problem and its remedy, unless the kubelet will not take the file for `pod`."""
    same = f"the same Pod as {manifest.name}"
    try:
        if not path.is_file() or path.stat().st_size > _MANIFEST_BYTES_MAX:
            return None
        content = path.read_bytes()
    except PermissionError:  # the kubelet is root
        return f"{path} cannot be read, and may define {same}", "Run this command as root"
    except OSError:
        return None
    try:
        if _pod_name(parse_object(content, str(path))) != pod:
            return None
        problem = f"{path} defines {same}, and the kubelet may run either"
    except ConfigError as error:
        # Go's parser accepts a little more than ours, so a text file with the name is not cleared.
        name = rf"""\bname["']?\s*:\s*["']?{re.escape(pod[1])}(?![\w.-])"""
        if b"\0" in content or not re.search(name, content.decode(errors="replace")):
            return None
        problem = f"{path} may define {same}, and could not be checked ({error})"
    return problem, "Move that copy out of the manifest directory"


def _pod_name(document: dict[str, Any]) -> tuple[str, str] | None:
    """Return the namespace and the name of a Pod; None if the document has no name."""
    match document:
        case {"metadata": {"name": str(name)} as metadata}:
            return metadata.get("namespace") or "default", name
    return None
