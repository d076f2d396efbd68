"""A stand-in for the kubelet, which runs a cluster's first member as a static Pod.

An image is a kind of member. Between two Pods a real kubelet waits for its API server, whose etcd
it has just stopped. Here that delay passes on the clock of the commands that get `env`, and costs
the test only the time in which they notice it.
"""

import os
import time
from pathlib import Path
from typing import Any

import yaml

from kvorum.ops.upgrade.restart import CHECK_INTERVAL_S
from tests.support.background import Run
from tests.support.cluster import Cluster, command_of
from tests.support.servers import server_environment
from tests.support.waiting import wait_until

MIRROR_POD_S = 34
"""After this, an API server without its etcd refuses to delete a mirror Pod."""
CLOCK_HOOK = """
import os, time

def monotonic(real=time.monotonic, path=os.path.join(os.path.dirname(__file__), "skipped")):
    return real() + os.stat(path).st_size

time.monotonic = monotonic
"""


class Kubelet:
    """Writes the manifest of the running member, whose kind is `image`.

    A command that gets `env` runs the Python code `hook` first.
    """

    def __init__(self, cluster: Cluster, image: str, folder: Path, hook: str = "") -> None:
        self._cluster, self._manifest = cluster, folder / "etcd.yaml"
        self._running = {"image": image, "command": ["etcd", *cluster.members[0].flags()]}
        self._manifest.write_text(yaml.safe_dump({"spec": {"containers": [self._running]}}))
        (hooks := folder / "hooks").mkdir()
        (hooks / "sitecustomize.py").write_text(CLOCK_HOOK + hook)
        self._skipped = hooks / "skipped"  # a byte for each second
        self._skipped.touch()
        self.checked_flags = ["--local", f"--manifest={self._manifest}"]
        """For a command that gets a crictl."""
        self.flags = [*self.checked_flags, "--skip-check=image"]
        path = os.pathsep.join([str(hooks), server_environment()["PYTHONPATH"]])
        self.env = {"PYTHONPATH": path, "PATH": str(hooks)}  # without crictl

    @property
    def container(self) -> dict[str, Any]:
        """The container in the manifest."""
        (container,) = yaml.safe_load(self._manifest.read_text())["spec"]["containers"]
        return container

    def replace_pod(self, run: Run) -> None:
        self.stop_pod(run)
        self.delete_mirror_pod(run)
        self.start_pod()

    def stop_pod(self, run: Run) -> None:
        """Stop the Pod, once `run` has changed the manifest."""
        wait_until(lambda: self.container != self._running, lambda: run.text)
        self._cluster.stop(0)

    def delete_mirror_pod(self, run: Run, seconds: float = MIRROR_POD_S) -> None:
        """Let `seconds` pass for a command that is waiting for the kubelet."""
        assert run.wait_for_output("waiting for the kubelet to start the new Pod"), run.text
        os.truncate(self._skipped, self._skipped.stat().st_size + int(seconds))
        time.sleep(2 * CHECK_INTERVAL_S)  # the delay, scaled

    def start_pod(self, container: dict[str, Any] | None = None, *, wait: bool = True) -> None:
        """Start the manifest's container, or one that the kubelet has read from it earlier."""
        self._running = container or self.container
        member = self._cluster.members[0]
        member.command = command_of(self._running["image"])[0]
        member.extra_flags = self._running["command"][1:]
        self._cluster.restart(0, wait=wait)
