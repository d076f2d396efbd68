"""Exchanges the program of a member on this machine: of a static Pod, a unit, or a plain process.

In an upgrade, a stock member gets another program or image, and a member of Kvorum another
`--emulated-version`. In a migration both change. Somebody else stops and starts the member: the
kubelet, systemd, or `successor`. So a run that is killed between the two does not leave the member
stopped.
"""

from __future__ import annotations

import json
import os
import re
import stat
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from shutil import which
from typing import Final

from kvorum.durable import replace_file
from kvorum.errors import ConfigError
from kvorum.ops.command_line import flags_of, is_kvorum
from kvorum.ops.deploy.pods import as_yaml
from kvorum.ops.deploy.systemd import command_line
from kvorum.ops.errors import OperationError, RefusedError
from kvorum.ops.implementation import KVORUM, NAMES, STOCK
from kvorum.ops.upgrade import reexec
from kvorum.ops.upgrade.process_lookup import Process
from kvorum.ops.upgrade.reexec import PIDFD_GETFD, PIDFD_OPEN, PIDFD_SEND_SIGNAL, system_call
from kvorum.proto.versions import Version

MANIFEST: Final = "/etc/kubernetes/manifests/etcd.yaml"
UNITS: Final = Path("/etc/systemd/system")
DROP_IN: Final = "zz-kvorum-upgrade.conf"
"""systemd reads drop-ins in the order of their names, and the last one counts."""
COMMAND_S_MAX: Final = 60.0

OWN_FLAGS: Final = ("emulated-version", "format-on-stop", "leave-format")
"""Kvorum's flags that mean nothing once stock etcd runs."""

_BY_HAND: Final = "leave --here away, and exchange it by hand or by --with"


@dataclass(frozen=True, slots=True)
class Wanted:
    """What the members are to run."""

    version: Version
    program: str
    """For processes and units; in an upgrade, only for those of stock etcd."""
    image: str
    """The same for Pods."""
    manifest: Path
    implementation: str = ""
    """Empty: the one that the member has."""

    def of(self, words: Sequence[str]) -> Wanted:
        """Return the same with an implementation, for the member with this command line."""
        return replace(self, implementation=self.implementation or _implementation(words))


@dataclass(frozen=True, slots=True)
class Swap:
    """An exchange that is prepared. Neither function waits for the member."""

    text: str
    forth: Callable[[], None]
    back: Callable[[], None]
    check: Callable[[], None] | None = None
    """Polled after `forth`: raises OperationError once the new program is known to have failed."""
    repair: Callable[[], None] | None = None
    """Polled after `back`: does what the old program needs in order to start."""


def prepare(process: Process, wanted: Wanted) -> Swap:
    """Find out how a member is started, and how that has to change. Nothing is changed yet.

    Raises:
        ConfigError: the program or the image is missing, or wrong.
        RefusedError: the member is started in another way.
        OperationError, OSError: that cannot be found out.
    """
    words, variables = process.words(), process.variables()
    if is_kvorum(words) and not wanted.implementation:
        settings = {"config-file", "ETCD_CONFIG_FILE"}
        if found := settings & {*flags_of(words), *variables}:
            raise RefusedError(f"process {process.pid} has its version from {min(found)}", _BY_HAND)
    wanted = wanted.of(words)
    return _of_pod(words, wanted) or _of_unit(process, wanted) or _of_process(process, wanted)


def arguments_for(words: Sequence[str], implementation: str, version: Version) -> list[str]:
    """Return the arguments that `implementation` needs in place of the command line `words`."""
    return _adapted(words[_program_length(words) :], implementation, version)


def _of_pod(words: list[str], wanted: Wanted) -> Swap | None:
    import yaml  # noqa: PLC0415 - it takes longer to load than the rest

    path = wanted.manifest
    if not path.exists():
        return None
    old = path.read_bytes()
    try:
        pod = yaml.safe_load(old)
        container = pod["spec"]["containers"][0]
        flags = [*container.get("command", [])[1:], *container.get("args", [])]
    except (yaml.YAMLError, LookupError, TypeError, AttributeError):
        raise ConfigError(f"{path} is not the manifest of a Pod") from None
    if words[-len(flags) :] != flags:
        return None
    for key, skipped in (("command", 1), ("args", 0)):
        if container.get(key):
            is_last = key == "args" or not container.get("args")
            kept = wanted.implementation if is_last else STOCK
            own = container[key]
            container[key] = own[:skipped] + _adapted(own[skipped:], kept, wanted.version)
    if not _keeps_program(words, wanted):
        if not wanted.image:
            kind = NAMES[_implementation(words)]
            raise ConfigError(f"{path} is a Pod of {kind}; name the new image with --image")
        container["image"] = wanted.image
    write = partial(replace_file, path, mode=stat.S_IMODE(path.stat().st_mode))
    return Swap(f"rewrite {path}", partial(write, as_yaml(pod).encode()), partial(write, old))


def _of_unit(process: Process, wanted: Wanted) -> Swap | None:
    found = re.search(r"/([^/\n]+\.service)$", (process.folder / "cgroup").read_text(), re.M)
    if found is None or not Path("/run/systemd/system").exists():
        return None
    unit = found[1]
    if int(_output("systemctl", "show", "--value", "--property=MainPID", unit)) != process.pid:
        return None
    # The text of the unit, not the words of the process: variables in it stay variables.
    text = re.sub(r"(?m)^\s*[#;].*\n", "", _output("systemctl", "cat", unit)).replace("\\\n", " ")
    program, flags = re.findall(r"(?m)^\s*ExecStart *= *(\S+)(.*)", text)[-1]
    if not Path(program).name.startswith(("etcd", "python")):
        raise RefusedError(f"{unit} starts its member through {program}", _BY_HAND)
    old = [program, *flags.split(" ")[1:]]
    if not _keeps_program(process.words(), wanted):
        program, old = command_line([_program(process, wanted)]), ["", *old[_program_length(old) :]]
    flags = " ".join(["", *_adapted(old[1:], wanted.implementation, wanted.version)])
    path = UNITS / f"{unit}.d" / DROP_IN

    def restart(content: bytes | None) -> None:
        if content is None:
            path.unlink()
        else:
            path.parent.mkdir(exist_ok=True)
            replace_file(path, content)
        _output("systemctl", "daemon-reload")
        _output("systemctl", "reset-failed", unit)  # it may have reached its limit of starts
        _output("systemctl", "restart", "--no-block", unit)

    return Swap(
        f"write {path} and restart {unit}",
        partial(restart, f"[Service]\nExecStart=\nExecStart={program}{flags}\n".encode()),
        partial(restart, path.read_bytes() if path.exists() else None),
    )


def _of_process(process: Process, wanted: Wanted) -> Swap:
    """The process may be an impostor, so its successor gets no other user, file or folder."""

    def call(*numbers: int) -> int:
        try:
            return system_call(*numbers)
        except OSError as error:
            reason = f"Linux does not hand over process {process.pid}: {error.strerror}"
            raise RefusedError(reason, _BY_HAND) from None

    pidfd = call(PIDFD_OPEN, process.pid, 0)  # unlike an id, it never means a later process
    old, variables, folder = process.words(), process.variables(), process.folder
    # The variable names the main process of a unit: this one, or its supervisor.
    watched = variables.get("SYSTEMD_EXEC_PID") in {str(process.pid), str(*process.numbers("PPid"))}
    watched |= any((folder / "fd" / one).is_socket() for one in "12")  # that of a journal
    if watched or not all(
        (folder / one).samefile(f"/proc/self/{one}") for one in ("ns/mnt", "ns/net", "root")
    ):
        raise RefusedError(f"process {process.pid} has a supervisor or a container", _BY_HAND)
    program = (
        old[: _program_length(old)] if _keeps_program(old, wanted) else [_program(process, wanted)]
    )
    new = [*program, *arguments_for(old, wanted.implementation, wanted.version)]
    owner = _owner(process)
    user = owner["Uid"][0]
    if not process.has_log_of(user):  # a setuid program has the words and files of its caller
        raise RefusedError(f"the user of process {process.pid} does not own its log", _BY_HAND)

    def output(number: int) -> int:
        if user != os.geteuid():  # root could open for writing what the process may only read
            return call(PIDFD_GETFD, pidfd, number, 0)
        flags = os.O_WRONLY | os.O_APPEND | os.O_NOCTTY | os.O_NONBLOCK
        fd = os.open(folder / "fd" / str(number), flags)
        os.set_blocking(fd, True)
        return fd

    # These stay open until we end: going back needs them, and a pipe must not lose its writer.
    stdout, stderr, cwd = output(1), output(2), os.open(folder / "cwd", os.O_PATH)
    call(PIDFD_SEND_SIGNAL, pidfd, 0, 0, 0)  # it still runs, so all of this is about one process
    pidfds, same = [pidfd], {"folder": cwd, "variables": variables}
    successors: list[subprocess.Popen[bytes]] = []

    def restart(words: list[str]) -> None:
        order = json.dumps({"words": words, "pidfds": pidfds, **same, **owner})
        started = subprocess.Popen(
            [sys.executable, "-I", reexec.__file__],
            env={**os.environ, reexec.ORDER: order},
            pass_fds=[cwd, *pidfds],
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
        )
        pidfds.insert(0, system_call(PIDFD_OPEN, started.pid, 0))
        successors.append(started)

    def check() -> None:
        if (code := successors[-1].poll()) is not None:
            raise OperationError(f"{new[0]} exited with {code}")

    text = f"stop process {process.pid} and start {new[0]} in its place"
    return Swap(text, partial(restart, new), partial(restart, old), check)


def _implementation(words: Sequence[str]) -> str:
    return KVORUM if is_kvorum(words) else STOCK


def _keeps_program(words: Sequence[str], wanted: Wanted) -> bool:
    return is_kvorum(words) and wanted.implementation == KVORUM


def _program_length(words: Sequence[str]) -> int:
    """How many words name the program: Python has its options, and a script or a module."""
    if not is_kvorum(words):
        return 1
    for at, (before, word) in enumerate(pairwise(words), 2):
        if word and not word.startswith("-") and before not in {"-W", "-X"}:
            return at
    return len(words)


def _adapted(arguments: Sequence[str], implementation: str, version: Version) -> list[str]:
    """Add --emulated-version for Kvorum, or remove `OWN_FLAGS` for stock."""
    dropped = OWN_FLAGS[:1] if implementation == KVORUM else OWN_FLAGS
    kept, words = [], iter(arguments)
    for word in words:
        name, has_value, _ = word.lstrip("-").partition("=")
        if not (word.startswith("-") and name in dropped):
            kept.append(word)
        elif not has_value:
            next(filter(None, words), None)
    return [*kept, f"--{OWN_FLAGS[0]}={version.short}"] if implementation == KVORUM else kept


def _program(process: Process, wanted: Wanted) -> str:
    """The full path of the new program, if it has the version and the member's user can run it."""
    version, to_kvorum = wanted.version.short, wanted.implementation == KVORUM
    own = os.path.join(sysconfig.get_path("scripts"), "etcd") if to_kvorum else ""
    path = which(wanted.program or own)
    if path is None:
        what = NAMES[KVORUM] if to_kvorum else version
        found = (
            f"{wanted.program} is not an executable file"
            if wanted.program
            else "a member runs here"
        )
        raise ConfigError(f"{found}, so --program must name the etcd of {what}")
    told = _output(path, "--version")
    if ("Git SHA: kvorum" in told) != to_kvorum:
        raise ConfigError(f"--program {path} is not {NAMES[wanted.implementation]}")
    first = told.partition("\n")[0]
    if not to_kvorum and not first.startswith(f"etcd Version: {version}."):
        raise ConfigError(f"--program {path} is not etcd {version}: it says {first!r}")
    path = os.path.abspath(path)
    if (user := process.numbers("Uid")[0]) != os.geteuid() and not _runs_as(process, path):
        raise ConfigError(
            f"user {user}, who runs the member, cannot run {path}; install it, and its Python if it"
            " has one, where that user may read them"
        )
    return path


def _runs_as(process: Process, program: str) -> bool:
    root = os.open("/", os.O_PATH)
    order = {"words": [program, "--version"], "pidfds": [], "folder": root, "variables": {}}
    try:
        done = subprocess.run(
            [sys.executable, "-I", reexec.__file__],
            env={**os.environ, reexec.ORDER: json.dumps(order | _owner(process))},
            pass_fds=[root],
            capture_output=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return False
    finally:
        os.close(root)
    return done.returncode == 0


def _owner(process: Process) -> dict[str, list[int]]:
    return {name: process.numbers(name) for name in ("Uid", "Gid", "Groups")}


def _output(*words: str) -> str:
    try:
        done = subprocess.run(
            words, capture_output=True, text=True, timeout=COMMAND_S_MAX, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise OperationError(str(error)) from None
    if done.returncode != 0:
        raise OperationError(f"`{' '.join(words)}` failed: {done.stderr.strip()}")
    return done.stdout
