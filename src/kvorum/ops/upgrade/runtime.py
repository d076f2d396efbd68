"""The container runtime of this node, through `crictl`.

crictl finds the runtime's socket itself, in `CONTAINER_RUNTIME_ENDPOINT` or /etc/crictl.yaml.

Source: docs/crictl.md and cmd/crictl of kubernetes-sigs/cri-tools; the messages `Image` and
`Container` of the CRI, which it prints as JSON.
"""

import json
import re
import subprocess
from dataclasses import dataclass
from shutil import which
from typing import Any, Final

from kvorum.ops.operation.errors import OperationError

CRICTL: Final = "crictl"
QUERY_S_MAX: Final = 15.0
RUNNING: Final = "CONTAINER_RUNNING"
EXITED: Final = "CONTAINER_EXITED"
_MALFORMED: Final = (ValueError, LookupError, TypeError, AttributeError)


@dataclass(frozen=True, slots=True)
class Image:
    """An image that the runtime has."""

    names: list[str]
    spec: dict[str, Any]
    """Its OCI configuration. Empty if the runtime does not report it, which is optional."""


@dataclass(frozen=True, slots=True)
class Container:
    """One attempt of the kubelet to run a Pod's container."""

    id: str
    state: str
    pod_name: str
    pod_uid: str
    """For a static Pod, a hash of its manifest."""
    pod_namespace: str


def has_crictl() -> bool:
    return which(CRICTL) is not None


def find_image(name: str) -> Image | None:
    """Return an image; None if the runtime lacks it or does not respond."""
    try:
        document = json.loads(_crictl("inspecti", "--output", "json", name))
        names = [*map(str, document["status"].get("repoTags") or ())]
        info = document.get("info")
        return Image(names, dict(info.get("imageSpec") or {}) if isinstance(info, dict) else {})
    except (OperationError, *_MALFORMED):
        return None


def list_images() -> list[str]:
    """Return the names of the runtime's images; none if it cannot be asked."""
    try:
        images = json.loads(_crictl("images", "--output", "json"))["images"]
        return [str(name) for image in images for name in image.get("repoTags") or ()]
    except (OperationError, *_MALFORMED):
        return []


def failure() -> str:
    """Return why the runtime cannot be asked; empty if it can."""
    try:
        json.loads(_crictl("ps", "--all", "--output", "json", "--name", "^etcd$"))
    except OperationError as error:
        return str(error)
    except ValueError:
        return f"`{CRICTL} ps` printed no JSON"
    return ""


def pull_image(name: str, timeout_s: float) -> None:
    """Pull an image. Raises OperationError with the runtime's reason."""
    _crictl("pull", name, timeout_s=timeout_s)


def list_containers(name: str) -> list[Container] | None:
    """Return the containers of this name, exited ones too; None if the runtime cannot be asked."""
    try:
        listing = _crictl("ps", "--all", "--output", "json", "--name", f"^{re.escape(name)}$")
        return [
            Container(
                found["id"],
                found.get("state", ""),
                found.get("labels", {}).get("io.kubernetes.pod.name", ""),
                found.get("labels", {}).get("io.kubernetes.pod.uid", ""),
                found.get("labels", {}).get("io.kubernetes.pod.namespace", ""),
            )
            for found in json.loads(listing).get("containers") or ()
        ]
    except (OperationError, *_MALFORMED):
        return None


def describe_exit(container: Container) -> str:
    """Return how a container has ended, as far as the runtime tells."""
    try:
        status = json.loads(_crictl("inspect", "--output", "json", container.id))["status"]
        message = f": {status['message']}" if status.get("message") else ""
        return f"exited with {status['exitCode']}{message}"
    except (OperationError, *_MALFORMED):
        return "exited"


def _crictl(*args: str, timeout_s: float = QUERY_S_MAX) -> str:
    return run_tool(CRICTL, *args, timeout_s=timeout_s)


def run_tool(tool: str, *args: str, timeout_s: float, stdin: str = "") -> str:
    """Return the output of a Kubernetes tool. Raises OperationError with the tool's reason."""
    try:
        done = subprocess.run(
            [tool, *args],
            input=stdin,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=timeout_s,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise OperationError(f"`{tool} {args[0]}` did not finish in {timeout_s:g} s") from None
    except OSError as error:
        raise OperationError(f"cannot run {tool}: {error.strerror}") from None
    if done.returncode != 0:  # warnings come first
        reason = done.stderr.strip().rpartition("\n")[2]
        raise OperationError(reason or f"`{tool} {args[0]}` exited with {done.returncode}")
    return done.stdout
