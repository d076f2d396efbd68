"""A *swap* is a restart of a member with another binary, together with its rollback.

Another process stops and starts the member: the kubelet, systemd, `reexec` or the operator's
command. A run that is killed in between therefore does not leave it stopped. Each swap has a JSON
record for the journal, from which a later run rebuilds it.
"""

import json
import os
import stat
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from kvorum.files.durable import replace_file
from kvorum.files.presence import path_exists
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.upgrade import reexec
from kvorum.ops.upgrade.image import NewImage
from kvorum.ops.upgrade.pod_watch import PodWatch
from kvorum.ops.upgrade.process_lookup import find_process, identity_of, is_alive
from kvorum.ops.upgrade.reexec import PIDFD_OPEN, system_call
from kvorum.runtime.children import python_command

COMMAND_S_MAX: Final = 60.0
STDERR: Final = 2
Record = dict[str, Any]


@dataclass(frozen=True, slots=True)
class BinarySwap:
    """A prepared binary replacement and its rollback. Neither waits for the member."""

    text: str  # what `apply` does, for the operator
    apply: Callable[[], None]
    roll_back: Callable[[], None] | None = None
    check: Callable[[], str | None] | None = None
    """Polled after `apply`: raises OperationError once the new binary is known to have failed.

    It may return what the restart is waiting for.
    """
    roll_forward: Callable[[], None] | None = None
    """Starts the new binary again, whatever has happened since `apply`."""
    is_running: Callable[[], bool] = lambda: False
    """Whether the operator's command still runs; raises OperationError if it has failed."""
    record: Record = field(default_factory=dict)
    image: NewImage | None = None
    """For the preflight, if a Pod gets another image."""

    @property
    def is_pod(self) -> bool:
        return "pod" in self.record

    @property
    def check_exit(self) -> Callable[[], str | None] | None:
        """A `check` of whichever binary was started last. Only a plain process has one."""
        return self.check if self.record.get("kind") == "process" else None

    def with_pod_watch(self) -> BinarySwap:
        """Return a swap that follows the Pod in its record, if it has one."""
        if self.check or not self.is_pod:
            return self
        return replace(self, check=PodWatch(self.record["pod"]).check)


def manual_swap() -> BinarySwap:
    """Return a restart by the operator."""
    return BinarySwap(text="", apply=lambda: None)


def command_swap(command: str, name: str, variables: Mapping[str, str]) -> BinarySwap:
    """Return the restart of member `name` by a shell command."""
    record: Record = {"kind": "command"}
    started: list[subprocess.Popen[bytes]] = []

    def apply() -> None:
        started.append(
            subprocess.Popen(
                command,
                shell=True,
                stdin=subprocess.DEVNULL,
                stdout=STDERR,  # stdout is reserved for the result
                env={**os.environ, **variables},
                start_new_session=True,  # Ctrl-C must end neither it nor a member that it starts
            )
        )
        record["process"] = identity_of(started[0].pid)

    def is_running() -> bool:
        if code := started[0].poll():
            raise OperationError(f"--restart-command exited with {code} for {name}")
        return code is None

    return BinarySwap(command, apply, is_running=is_running, record=record)


def file_swap(path: Path, new: str, unit: str = "") -> BinarySwap:
    """Return a restart by a new manifest, or by a new drop-in of a systemd `unit`."""
    old = os.fsdecode(path.read_bytes()) if path_exists(path) else None
    mode = stat.S_IMODE(path.stat().st_mode) if path_exists(path) else 0o644
    record = {"path": str(path.absolute()), "mode": mode, "unit": unit, "old": old, "new": new}
    return _file_swap({"kind": "file", **record})


def _file_swap(record: Record) -> BinarySwap:
    path, unit = Path(record["path"]), record["unit"]

    def write(text: str | None) -> None:
        if text is None:
            path.unlink(missing_ok=True)
        else:
            path.parent.mkdir(exist_ok=True)
            replace_file(path, os.fsencode(text), mode=record["mode"])
        if unit:
            output_of("systemctl", "daemon-reload")
            output_of("systemctl", "reset-failed", unit)  # it may have hit its start rate limit
            output_of("systemctl", "restart", "--no-block", unit)

    text = f"write {path} and restart {unit}" if unit else f"rewrite {path}"
    apply, roll_back = partial(write, record["new"]), partial(write, record["old"])
    return BinarySwap(text, apply, roll_back, roll_forward=apply, record=record)


def start_successor(
    record: Record, words: Sequence[str], pidfds: list[int], outputs: Sequence[int], **order: object
) -> subprocess.Popen[bytes]:
    """Start a process that stops those in `pidfds`, and then runs `words` as the recorded user.

    It is added to `pidfds` and to `record`, so that a rollback stops it too.
    """
    order = {**record["order"], **order, "words": words, "pidfds": pidfds}
    folder = order["folder"]
    started = subprocess.Popen(
        python_command("-I", reexec.__file__),
        env={**os.environ, reexec.ORDER: json.dumps(order)},
        pass_fds=[*pidfds, *([folder] if isinstance(folder, int) else [])],
        stdin=subprocess.DEVNULL,
        stdout=outputs[0],
        stderr=outputs[1],
        start_new_session=True,
    )
    pidfds.insert(0, system_call(PIDFD_OPEN, started.pid, 0))
    record["process"] = identity_of(started.pid)
    return started


def resume_swap(record: Record, ids: tuple[int, int], log: Path, *, local: bool) -> BinarySwap:
    """Rebuild the swap of an interrupted run. Its `apply` only completes one that had begun.

    `ids` are the cluster's and the member's. Only with `local` may it restart the member. A
    restarted process writes to `log`, unless it had a log file of its own.
    """
    kind = record.get("kind")
    if kind == "command":
        return replace(manual_swap(), is_running=partial(_is_alive, record))
    if kind is None or not local:
        return manual_swap()
    return _resume_file(record) if kind == "file" else _resume_process(record, ids, log)


def _resume_file(record: Record) -> BinarySwap:
    path, swap = Path(record["path"]), _file_swap(record)
    text = os.fsdecode(path.read_bytes()) if path_exists(path) else None
    if text == record["new"]:
        return swap
    if text != record["old"]:  # edited since
        return manual_swap()

    def check() -> None:
        raise OperationError(f"{path} is unchanged")

    return replace(swap, apply=lambda: None, check=check)


def _resume_process(record: Record, ids: tuple[int, int], log: Path) -> BinarySwap:
    def check() -> None:
        if not _is_alive(record):
            raise OperationError("its process has exited")

    def restart(words: Sequence[str]) -> None:
        pids = [int(record["process"].partition(":")[0])] if _is_alive(record) else []
        pids += [process.pid] if (process := find_process(*ids)) else []
        pidfds = []
        for pid in pids:
            with suppress(ProcessLookupError):
                pidfds.append(system_call(PIDFD_OPEN, pid, 0))
        output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        try:
            start_successor(record, words, pidfds, (output, output))
        finally:
            for fd in (output, *pidfds):
                os.close(fd)

    roll_back = partial(restart, record["old"])
    roll_forward = partial(restart, record["new"]) if "new" in record else None  # since 0.5.0

    return BinarySwap("", lambda: None, roll_back, check, roll_forward, record=record)


def _is_alive(record: Record) -> bool:
    return is_alive(record.get("process", ""))


def output_of(*args: str) -> str:
    """Run a program. Raises OperationError if it fails or hangs."""
    try:
        done = subprocess.run(
            args, capture_output=True, text=True, timeout=COMMAND_S_MAX, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise OperationError(str(error)) from None
    if done.returncode != 0:
        raise OperationError(f"`{' '.join(args)}` failed: {done.stderr.strip()}")
    return done.stdout
