"""Notices that the kubelet cannot start a static Pod whose manifest was rewritten.

The API server cannot tell: it may depend on this member. The runtime knows a container that has
exited. One that is never created (no image, a missing volume, an invalid manifest) shows only as
the absence of a process, and so does every failure on a node without crictl.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from kvorum.ops.errors import OperationError
from kvorum.ops.upgrade import runtime
from kvorum.ops.upgrade.process_lookup import identities_with, identity_of, is_alive

START_S_MIN: Final = 30.0
"""From the old process's exit to the new one's start, while the kubelet replaces the sandbox."""
START_SHARE_OF_WAIT: Final = 1 / 20
"""A slow node gets more time with a longer --wait."""


def describe_pod(pid: int, pod_name: str, container: str, flags: list[str]) -> dict[str, Any]:
    """Return the JSON that a `PodWatch` starts from, while the old Pod still runs as `pid`."""
    containers = runtime.list_containers(container)
    return {
        "process": identity_of(pid),
        "name": pod_name,
        "container": container,
        "flags": flags,
        "containers": containers and [found.id for found in containers],
        "uids": [found.pod_uid for found in containers or () if found.state == runtime.RUNNING],
    }


class PodWatch:
    """Follows one replacement of a Pod."""

    def __init__(
        self, pod: dict[str, Any], wait_s: float, now: Callable[[], float] = time.monotonic
    ) -> None:
        self._pod, self._now = pod, now
        self._start_s_max = max(START_S_MIN, wait_s * START_SHARE_OF_WAIT)
        self._processes: list[str] = []
        self._down_since: float | None = None

    def check(self) -> None:
        """Raise OperationError if the new Pod has failed. Call it repeatedly."""
        if is_alive(self._pod["process"]):  # it may be exporting its data directory
            return
        containers = self._new_containers()
        if any(found.state == runtime.RUNNING for found in containers):
            return
        for container in containers:
            if container.state == runtime.EXITED:
                ending = runtime.describe_exit(container)
                raise OperationError(f"its container {container.id[:13]} {ending}")
        if self._processes and not any(map(is_alive, self._processes)):
            raise OperationError("its process has exited")
        self._processes = self._processes or identities_with(self._pod["flags"])
        if self._processes:
            return
        if self._down_since is None:
            self._down_since = self._now()
        if self._now() - self._down_since > self._start_s_max:
            raise OperationError(
                f"its Pod does not run {self._start_s_max:g} s after the old one has stopped; the"
                " kubelet's log has the reason"
            )

    def _new_containers(self) -> list[runtime.Container]:
        pod = self._pod
        if pod["containers"] is None:  # an old container could not be told from a new one
            return []
        return [
            found
            for found in runtime.list_containers(pod["container"]) or ()
            if found.id not in pod["containers"]
            and found.pod_uid not in filter(None, pod["uids"])
            # The kubelet appends the node's name. Other Pods may have a container of this name.
            and (not found.pod_name or found.pod_name.startswith(pod["name"]))
        ]
