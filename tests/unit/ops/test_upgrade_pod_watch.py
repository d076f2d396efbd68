"""The failure of a rewritten Pod, with real processes and a stand-in for crictl."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvorum.ops.operation.errors import OperationError
from kvorum.ops.upgrade.pod_watch import RUNNING, STARTING, STOPPING, PodWatch, describe_pod
from tests.support.crictl import Crictl, container

BEFORE = [container("crashed", "EXITED", "older"), container("serving", "RUNNING", "old")]


class Node:
    """It has a running Pod, whose successor has the same flags."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._stack, self._flags = stack, [f"--data-dir={directory}"]
        self.old = self.start()

    def start(self) -> subprocess.Popen[bytes]:
        command = ["/bin/sh", "-c", "echo; read line", *self._flags]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._stack.enter_context(process).stdout.readline()
        return process

    def watch(self) -> PodWatch:
        record = json.dumps(describe_pod(self.old.pid, "etcd", "etcd", self._flags, "kube-system"))
        return PodWatch(json.loads(record))


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    with ExitStack() as stack:
        yield Node(tmp_path, stack)


def test_new_process_may_take_long_but_not_exit(node: Node) -> None:
    watch = node.watch()
    assert watch.check() == STOPPING
    node.old.communicate()
    assert watch.check() == STARTING
    new = node.start()
    assert watch.check() == RUNNING
    new.communicate()
    with pytest.raises(OperationError, match="its process has exited"):
        watch.check()


def test_only_a_container_of_the_new_pod_counts(node: Node, tmp_path: Path) -> None:
    crictl = Crictl(tmp_path / "bin", containers=BEFORE)
    watch = node.watch()
    node.old.communicate()
    namesake = container("namesake", "EXITED", "elsewhere")
    namesake["labels"]["io.kubernetes.pod.namespace"] = "apps"
    others = [
        *({**one, "state": "CONTAINER_EXITED"} for one in BEFORE),
        container("restarted", "EXITED", "old"),
        container("foreign", "EXITED", "other", pod="shop-0"),
        container("similar", "EXITED", "another", pod="etcd-0"),
        namesake,
    ]
    for state, awaited in (("CREATED", STARTING), ("RUNNING", RUNNING)):
        crictl.update(containers=[*others, container("next", state, "new")])
        assert watch.check() == awaited
    crictl.update(containers=[*others, container("next", "EXITED", "new")])
    with pytest.raises(OperationError, match="container next exited with 128: exec format error"):
        watch.check()


def test_restart_of_the_old_container_is_not_the_new_pod(node: Node, tmp_path: Path) -> None:
    crictl = Crictl(tmp_path / "bin", containers=BEFORE)
    watch = node.watch()
    node.old.communicate()
    restarted = node.start()
    crictl.update(containers=[container("restarted", "RUNNING", "old")])
    assert watch.check() == STARTING
    restarted.communicate()
    crictl.update(containers=[container("restarted", "EXITED", "old")])
    assert watch.check() == STARTING


def test_old_containers_are_not_blamed_if_the_runtime_was_down(node: Node, tmp_path: Path) -> None:
    crictl = Crictl(tmp_path / "bin", containers=BEFORE[:1], is_down=True)
    watch = node.watch()
    node.old.communicate()
    crictl.update(is_down=False)
    assert watch.check() == STARTING
