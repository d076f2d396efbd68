"""Follows the kubelet while it replaces a static Pod whose manifest was rewritten.

The API server cannot tell how that goes: it may depend on this member. Only an exit shows that the
new Pod has failed: of its container or, where no runtime reports that, of its process.

The absence of a Pod shows nothing. Between the old Pod and the new one, the kubelet deletes the
mirror Pod, and an API server whose etcd has just stopped takes 34 s to refuse that. It may also
pull the image. So a Pod that is never created, for a missing volume say, is left to --wait.

Source: the log of kubelet 1.34; kubeadm's `timeouts.upgradeManifests`.
"""

from typing import Any, Final

from kvorum.ops.operation.errors import OperationError
from kvorum.ops.upgrade import runtime
from kvorum.ops.upgrade.process_lookup import identities_with, identity_of, is_alive

KUBEADM_WAIT_S: Final = 300.0
"""How long `kubeadm upgrade` waits for a static Pod to be replaced."""

STOPPING: Final = "the kubelet to stop the old Pod"
STARTING: Final = (
    "the kubelet to start the new Pod, which takes at least 34 s if its API server uses this member"
)
RUNNING: Final = "the member in the new Pod to be healthy"


def describe_pod(
    pid: int, pod_name: str, container: str, flags: list[str], namespace: str
) -> dict[str, Any]:
    """Return the JSON that a `PodWatch` starts from, while the old Pod still runs as `pid`."""
    containers = runtime.list_containers(container)
    # The kubelet appends the node's name. Other Pods may have a container of this name.
    own = [
        found
        for found in containers or ()
        if found.state == runtime.RUNNING
        and found.pod_namespace in {"", namespace}
        and (not found.pod_name or found.pod_name.startswith(pod_name))
    ]
    return {
        "process": identity_of(pid),
        "name": pod_name,
        "full_names": [[found.pod_namespace, found.pod_name] for found in own],
        "container": container,
        "flags": flags,
        "containers": containers and [found.id for found in containers],
        "uids": [found.pod_uid for found in own],
    }


class PodWatch:
    """Follows one replacement of a Pod."""

    def __init__(self, pod: dict[str, Any]) -> None:
        self._pod = pod
        pod["processes"] = []  # those of the new Pod, once this watch has seen any

    def check(self) -> str:
        """Return what to wait for. Call it repeatedly.

        Raises:
            OperationError: the new Pod has failed.
        """
        if is_alive(self._pod["process"]):
            return STOPPING
        containers = self._new_containers()
        if any(found.state == runtime.RUNNING for found in containers):
            return RUNNING
        for container in containers:
            if container.state == runtime.EXITED:
                ending = runtime.describe_exit(container)
                raise OperationError(f"its container {container.id[:13]} {ending}")
        if self._pod["uids"]:  # the runtime can tell the new Pod from a restart of the old one
            return STARTING
        processes = self._pod["processes"]
        if processes and not any(map(is_alive, processes)):
            raise OperationError("its process has exited")
        if not processes:
            processes += identities_with(self._pod["flags"])
        return RUNNING if processes else STARTING

    def _new_containers(self) -> list[runtime.Container]:
        """Return the new Pod's containers. `describe_pod` has recorded those of the old one."""
        pod = self._pod
        if pod["containers"] is None:  # an old container could not be told from a new one
            return []
        return [
            found
            for found in runtime.list_containers(pod["container"]) or ()
            if found.id not in pod["containers"]
            and found.pod_uid not in filter(None, pod["uids"])
            and self._is_own(found)
        ]

    def _is_own(self, found: runtime.Container) -> bool:
        """Return whether a container belongs to the watched Pod, by the Pod's name."""
        full_names = self._pod.get("full_names")  # a journal of 0.3.0 has none
        if full_names:
            return [found.pod_namespace, found.pod_name] in full_names
        return not found.pod_name or found.pod_name.startswith(self._pod["name"])
