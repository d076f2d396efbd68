"""A machine with a systemd of its own, as far as Linux's namespaces can make one.

    with start_machine() as machine:
        machine.run("systemctl start etcd.service")

It has the programs and files of this one, but what it changes below `/etc` and `/var` stays its own
and is gone in the end, like its processes. Its network is a loopback device with `ADDRESS`, and
Kvorum is in `/opt/kvorum/bin`.

Source: systemd(1); the interface of containers in systemd's documentation; unshare(1).
"""

import contextlib
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from shutil import which

import pytest

from tests.support.programs import run_merged
from tests.support.servers import server_environment
from tests.support.waiting import wait_until

ADDRESS = "10.0.0.1"
SYSTEMD = Path("/lib/systemd/systemd")
PROGRAMS = ("etcd", "etcdctl", "kvorum")
COMMAND_S = 120.0
NOT_HERE = "this machine lets root mount nothing"

OUTPUT = "/var/log/services"
"""What services print; there is no journal."""

# It starts what it is told to, not what this machine starts, and cannot turn the kernel's knobs.
_BOOT = r"""
set -e
mount --make-rprivate /
mount -t tmpfs none /run
for folder in etc opt var; do
    own=/run/$folder
    mkdir -p $own/upper $own/work
    mount -t overlay none -o lowerdir=/$folder,upperdir=$own/upper,workdir=$own/work /$folder
done
rm -rf /etc/systemd/system /opt/kvorum /var/lib/etcd
mkdir -p /etc/systemd/system/service.d /run/nothing
printf "[Service]\nStandardOutput=append:{output}\nStandardError=append:{output}\n" \
    > /etc/systemd/system/service.d/output.conf
for wants in /lib/systemd/system/*.wants; do mount --bind /run/nothing $wants; done
mount -t proc proc /proc
mount --bind /proc/sys /proc/sys
mount -o remount,bind,ro /proc/sys
mount -t cgroup2 none /sys/fs/cgroup
ip link set lo up
ip address add {address}/24 dev lo
mkdir -p /opt/kvorum/bin
{libraries}
export container=kvorum
exec {systemd} --system --unit=basic.target --show-status=no --log-target=console
"""


@dataclass(frozen=True)
class Machine:
    """Made by `start_machine`."""

    pid: int
    """Of its systemd, seen from here."""

    def run(self, commands: str, *, trace: bool = True) -> subprocess.CompletedProcess[str]:
        """Run commands as its root, in a shell that ends with the first that fails."""
        options = "-exc" if trace else "-ec"
        command = ["nsenter", f"--target={self.pid}", "--all", "sh", options, commands]
        env = {"PATH": f"/opt/kvorum/bin:{os.environ['PATH']}"}
        return run_merged(*command, env=env, timeout=COMMAND_S)


@contextlib.contextmanager
def start_machine(log: Path) -> Iterator[Machine]:
    """A machine that has started; its systemd writes to `log`."""
    if os.geteuid() != 0 or not SYSTEMD.exists() or not which("ip"):
        pytest.skip("a machine with systemd needs root, systemd and iproute2")
    with _control_group() as group, log.open("wb") as output:
        process = subprocess.Popen(
            [
                *("sh", "-c", f'echo $$ > {group}/cgroup.procs && exec "$@"', "sh"),
                *("unshare", "--mount", "--pid", "--fork", "--kill-child"),
                *("--cgroup", "--uts", "--ipc", "--net", "sh", "-c", _boot()),
            ],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=server_environment(),
        )
        try:
            yield _started(process, log)
        finally:
            process.kill()
            process.wait()


def _started(process: subprocess.Popen[bytes], log: Path) -> Machine:
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")

    def is_up() -> bool:
        if process.poll() is not None:
            if "mount" in log.read_text():
                pytest.skip(f"{NOT_HERE}: {log.read_text()[-500:]}")
            raise AssertionError(log.read_text())
        pids = children.read_text().split()
        if not pids or Path(f"/proc/{pids[0]}/comm").read_text() != "systemd\n":
            return False
        return Machine(int(pids[0])).run("systemctl is-active basic.target").returncode == 0

    wait_until(is_up, "systemd has started")
    return Machine(int(children.read_text()))


@contextlib.contextmanager
def _control_group() -> Iterator[Path]:
    """A group of processes that a systemd can divide as it likes."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    roots = [Path(mount[1]) for mount in mounts if mount[2] == "cgroup2"]
    if not roots:
        pytest.skip(f"{NOT_HERE}: no control groups of version 2")
    group = roots[0] / f"kvorum-test-{os.getpid()}"
    group.mkdir()
    try:
        yield group
    finally:
        below = sorted((path for path in group.rglob("*") if path.is_dir()), reverse=True)
        for path in (*below, group):
            wait_until(lambda path=path: _is_removed(path), f"{path} is empty")


def _is_removed(group: Path) -> bool:
    with contextlib.suppress(OSError):
        group.rmdir()
    return not group.exists()


def _boot() -> str:
    """The commands that become systemd."""
    # Another user must reach Python and its packages, which may be in root's home.
    folders = [sys.base_prefix, *dict.fromkeys(path for path in sys.path if Path(path).is_dir())]
    lines, places = [], []
    for number, folder in enumerate(folders):
        place = f"/opt/kvorum/library{number}"
        places.append(place)
        lines += [f"mkdir {place}", f"mount --bind {shlex.quote(folder)} {place}"]
    python, *packages = places
    variables = f"LD_LIBRARY_PATH={python}/lib PYTHONPATH={':'.join(packages)}"
    for name in PROGRAMS:
        script = (
            f"#!/bin/sh\n{variables} PYTHONDONTWRITEBYTECODE=1 "
            f'exec {python}/bin/python3 -m kvorum.cli.{name} "$@"\n'
        )
        file = f"/opt/kvorum/bin/{name}"
        lines += [f"printf %s {shlex.quote(script)} > {file}", f"chmod +x {file}"]
    return _BOOT.format(output=OUTPUT, address=ADDRESS, libraries="\n".join(lines), systemd=SYSTEMD)
