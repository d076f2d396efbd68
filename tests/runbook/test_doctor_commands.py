"""Each command in a finding of `kvorum doctor` works when it is pasted into the same shell."""

import json
import os
import re
import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from kvorum.proto.rpc_pb2 import CORRUPT, NOSPACE, AlarmRequest, DeleteRangeRequest
from tests.support.background import background_runs, start_with_printed_flags
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.commands import OURS, output_of
from tests.support.ops_cli import DEADLINE_S, KVORUM, STATE
from tests.support.programs import run_program
from tests.support.servers import free_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended

QUOTA_BYTES = 40_000_000


class Shell:
    """An operator's shell. `way` is how the endpoints were given."""

    def __init__(self, cluster: Cluster, way: str, folder: Path) -> None:
        self.cluster, self.folder = cluster, folder
        urls = ",".join(cluster.endpoints[: None if way == "all" else 1])
        self._env = STATE | ({"ETCDCTL_ENDPOINTS": urls} if way == "variable" else {})
        self._flags = "" if way == "variable" else f"--endpoints={urls}"
        self._env["PATH"] = f"{folder}:{os.defpath}"
        for name, command in {"kvorum": KVORUM, "etcdctl": OURS}.items():
            (folder / name).write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
            (folder / name).chmod(0o755)

    def paste(self, line: str, *, check: bool = True) -> str:
        done = run_program("bash", "-c", line, env=self._env)
        assert not (check and done.returncode), (line, done.stdout, done.stderr)
        return done.stdout

    def commands(self, check: str, value: str) -> list[str]:
        """Return the commands of a finding; none if `doctor` does not report it."""
        line = f"kvorum doctor --sample-time=0 --output=json {self._flags}"
        for one in json.loads(self.paste(line, check=False))["findings"]:
            if one["check"] == check and value in one["value"] and one["remediation"]:
                return re.findall("`([^`]+)`", one["remediation"])
        return []

    def etcdctl(self, *words: str) -> str:
        return output_of(f"--endpoints={self.cluster.targets[1]}", *words)

    def alarm(self, member_id: int, kind: int) -> None:
        with Calls(self.cluster.targets[0]) as calls:
            request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member_id, alarm=kind)
            calls.alarm_call(request, DEADLINE_S)


def paste_all(shell: Shell, commands: list[str]) -> None:
    for command in commands:
        shell.paste(command)


def raise_nospace(shell: Shell) -> None:
    shell.alarm(shell.cluster.status(0).header.member_id, NOSPACE)


def raise_corrupt(shell: Shell) -> None:
    shell.alarm(shell.cluster.status(0).header.member_id, CORRUPT)


def add_learner(shell: Shell) -> str:
    url = f"http://127.0.0.1:{free_port()}"
    return shell.etcdctl("member", "add", "m4", f"--peer-urls={url}", "--learner")


def fill_and_compact(shell: Shell) -> None:
    with Calls(shell.cluster.targets[0]) as calls:
        for number in range(34):
            calls.put(b"big/%d" % number, bytes(1_000_000))
        deletion = DeleteRangeRequest(key=b"big/", range_end=b"big0")
        revision = calls.delete_call(deletion, timeout=DEADLINE_S).header.revision
    shell.etcdctl("compaction", str(revision), "--physical")


def enable_downgrade(shell: Shell) -> None:
    shell.cluster.wait_version(1, "3.6")
    shell.etcdctl("downgrade", "enable", "3.5")


def lose_members(*indexes: int) -> Callable[[Shell], None]:
    def lose(shell: Shell) -> None:
        shell.cluster.move_leader(0)
        for index in indexes:
            shell.cluster.kill(index)

    return lose


def replace_member(index: int, *, is_running: bool) -> Callable[[Shell, list[str]], None]:
    def replace(shell: Shell, commands: list[str]) -> None:
        cluster = shell.cluster
        if is_running:
            cluster.stop(index)
        shutil.rmtree(cluster.members[index].data_dir)
        with background_runs(shell.folder) as begin:
            run = begin(*shlex.split(commands[0])[1:])
            start_with_printed_flags(cluster, "kvorum", run.command_of(f"m{index + 1}"))
            run.wait_done()

    return replace


def recover_quorum(shell: Shell, commands: list[str]) -> None:
    offline = re.findall(r": (kvorum .*)", shell.paste(f"{commands[0]} 2>&1"))[0]
    shell.cluster.stop(0)
    shell.paste(offline.replace("DIR", str(shell.cluster.members[0].data_dir)))
    shell.cluster.start(0)
    shell.cluster.wait_healthy(0)


@dataclass(frozen=True)
class Case:
    check: str
    value: str
    cause: Callable[[Shell], object]
    cure: Callable[[Shell, list[str]], None] = paste_all
    """Takes the steps that the finding demands, and runs its commands."""


CASES = {
    "nospace": Case("alarms", "NOSPACE", raise_nospace),
    "corrupt": Case("alarms", "CORRUPT", raise_corrupt, replace_member(0, is_running=True)),
    "alarm of no member": Case("alarms", "CORRUPT", lambda shell: shell.alarm(1, CORRUPT)),
    "unstarted": Case("member status", "unstarted", add_learner),
    "lost disk": Case(
        "member status", "unreachable", lose_members(2), replace_member(2, is_running=False)
    ),
    "lost quorum": Case("quorum", "0/3", lose_members(1, 2), recover_quorum),
    "quota": Case("quota usage", "", fill_and_compact),
    "downgrade": Case("upgrade readiness", "downgrade to", enable_downgrade),
}


@contextmanager
def shell_of(way: str, folder: Path) -> Iterator[Shell]:
    flags = [f"--quota-backend-bytes={QUOTA_BYTES}", "--strict-reconfig-check=false"]
    with start_cluster(["kvorum"] * 3, flags=flags) as cluster:
        yield Shell(cluster, way, folder)


@pytest.mark.parametrize("way", ["one", "all", "variable"])
@pytest.mark.parametrize("name", CASES)
def test_pasted_command_ends_its_finding(name: str, way: str, tmp_path: Path) -> None:
    case = CASES[name]
    with shell_of(way, tmp_path) as shell:
        case.cause(shell)
        case.cure(shell, wait_until(lambda: shell.commands(case.check, case.value), "the finding"))
        wait_until(lambda: not shell.commands(case.check, case.value), "the finding's end")
