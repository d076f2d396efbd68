"""The failure of a rewritten Pod, with real processes and a stand-in for crictl."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvorum.ops.errors import OperationError
from kvorum.ops.upgrade.pod_watch import PodWatch, describe_pod
from tests.crictl import Crictl, container

BEFORE = [container("crashed", "EXITED", "older"), container("serving", "RUNNING", "old")]


class Node:
    """It has a running Pod, whose successor has the same flags."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._stack, self._flags, self.now = stack, [f"--data-dir={directory}"], 0.0
        self.old = self.start()

    def start(self) -> subprocess.Popen[bytes]:
        command = ["/bin/sh", "-c", "echo; read line", *self._flags]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._stack.enter_context(process).stdout.readline()
        return process

    def watch(self, wait_s: float = 600) -> PodWatch:
        record = json.dumps(describe_pod(self.old.pid, "etcd", "etcd", self._flags))
        return PodWatch(json.loads(record), wait_s, lambda: self.now)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    with ExitStack() as stack:
        yield Node(tmp_path, stack)


@pytest.mark.parametrize(("wait_s", "limit_s"), [(60, 30), (600, 30), (3600, 180)])
def test_missing_pod_fails_soon_after_the_old_has_ended(
    node: Node, wait_s: float, limit_s: float
) -> None:
    watch = node.watch(wait_s)
    for node.now in (0, 1000):
        watch.check()
    node.old.communicate()
    for node.now in (1000, 1000 + limit_s):
        watch.check()
    node.now += 1
    with pytest.raises(OperationError, match=f"does not run {limit_s} s after"):
        watch.check()


def test_new_process_may_take_long_but_not_exit(node: Node) -> None:
    watch = node.watch()
    node.old.communicate()
    watch.check()
    new = node.start()
    for node.now in (1, 1000):
        watch.check()
    new.communicate()
    with pytest.raises(OperationError, match="its process has exited"):
        watch.check()


def test_only_a_container_of_the_new_pod_counts(node: Node, tmp_path: Path) -> None:
    crictl = Crictl(tmp_path / "bin", containers=BEFORE)
    watch = node.watch()
    node.old.communicate()
    others = [
        *({**one, "state": "CONTAINER_EXITED"} for one in BEFORE),
        container("restarted", "EXITED", "old"),
        container("foreign", "EXITED", "other", pod="shop-0"),
    ]
    for state in ("CREATED", "RUNNING"):
        crictl.update(containers=[*others, container("next", state, "new")])
        watch.check()
        node.now += 1000
    crictl.update(containers=[*others, container("next", "EXITED", "new")])
    with pytest.raises(OperationError, match="container next exited with 128: exec format error"):
        watch.check()


def test_old_containers_are_not_blamed_if_the_runtime_was_down(node: Node, tmp_path: Path) -> None:
    crictl = Crictl(tmp_path / "bin", containers=BEFORE[:1], is_down=True)
    watch = node.watch()
    node.old.communicate()
    crictl.update(is_down=False)
    watch.check()
    node.now += 31
    with pytest.raises(OperationError, match="does not run"):
        watch.check()
