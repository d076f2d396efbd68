"""Containers without an engine: `unshare` and `nsenter` on a root file system."""

import os
import platform
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from kvorum import __version__
from tests.support.runbook.machine import NOT_HERE
from tests.support.stock import STOCK
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
SYSROOT = STOCK / f"toolchain/{platform.machine()}-conda-linux-gnu/sysroot"
GLIBC = ("ld-linux*", "libc.so.6", "libm.so.6", "libdl.so.2", "librt.so.1", "libutil.so.1")
GLIBC += ("libpthread.so.0", "libresolv.so.2", "libnss_files.so.2")
NOBODY = 54321
"""Not in the root's /etc/passwd."""
DEADLINE_S = 120


def require_archive() -> Path:
    found = list((ROOT / "dist").glob(f"kvorum-{__version__}-linux-*.tar.gz"))
    if not found or not SYSROOT.exists():
        pytest.skip("no archive: run `make bundle`")
    return found[0]


def require_image(version: str) -> Path:
    found = list((ROOT / "dist").glob(f"kvorum-{__version__}-etcd{version}-*.oci.tar"))
    if not found:
        pytest.skip("no image: run `make images`")
    return found[0]


def minimal_root(root: Path) -> Path:
    """Make a root file system of glibc 2.28 and a static BusyBox."""
    if subprocess.run(["unshare", "--mount", "true"], capture_output=True, check=False).returncode:
        pytest.skip(NOT_HERE)
    if (busybox := shutil.which("busybox")) is None:
        pytest.skip("no busybox")
    for name in ("bin", "lib64", "etc", "proc", "dev", "tmp"):
        (root / name).mkdir(parents=True)
    root.chmod(0o755)
    (root / "tmp").chmod(0o1777)
    (root / "lib").symlink_to("lib64")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\n")
    assert (SYSROOT / "lib64/libc.so.6").resolve().name == "libc-2.28.so"
    for library in (path for name in GLIBC for path in SYSROOT.glob(f"lib*/{name}")):
        shutil.copy(library, root / "lib64")
    shutil.copy(busybox, root / "bin")
    for name in {*subprocess.check_output([busybox, "--list"], text=True).split()} - {"busybox"}:
        (root / "bin" / name).symlink_to("busybox")
    return root


class Container:
    """Runs `command` as PID 1 of a read-only `root`. `enter` selects the network namespace.

    `mounts` maps a path in the container to one of this machine.
    """

    def __init__(self, root, command, *, enter, env, mounts, log, user=0, directory="/"):
        self._env, self._user, self.log = env, user, log
        steps = [["mount", "--bind", root, root], ["mount", "--rbind", "/dev", root / "dev"]]
        steps.append(["mount", "-t", "proc", "proc", root / "proc"])
        for inside, outside in mounts.items():
            target = root / inside.lstrip("/")
            target.parent.mkdir(parents=True, exist_ok=True)
            target.mkdir(exist_ok=True) if outside.is_dir() else target.touch()
            steps.append(["mount", "--bind", outside, target])
        steps.append(["mount", "-o", "remount,bind,ro", root])
        switch = [f"--root={root}", f"--wd={directory}", f"--setuid={user}", f"--setgid={user}"]
        steps.append(["exec", "unshare", *switch, "/bin/env", "-i", *self._variables(), *command])
        script = " && ".join(shlex.join(map(str, step)) for step in steps)
        unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child"]
        with log.open("ab") as output:
            self.process = subprocess.Popen(
                [*enter, *unshare, "sh", "-c", script],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        self._root = root

    def _variables(self):
        return [f"{name}={value}" for name, value in self._env.items()]

    def _pid(self) -> int | None:
        """Of PID 1, once it has its root; None if it has ended."""
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        try:
            pid = int(children.read_text())
            return pid if Path(f"/proc/{pid}/root").samefile(self._root) else None
        except OSError, ValueError:
            return None

    def command(self, *words):
        """Return the command line that runs `words` inside, as `kubectl exec` does."""
        pid = wait_until(self._pid, self.log.read_text)
        spaces = ["--mount", "--pid", "--net", "--root", "--wd"]
        user = [f"--setuid={self._user}", f"--setgid={self._user}"]
        env = ["/bin/env", "-i", *self._variables()]
        return ["nsenter", f"--target={pid}", *spaces, *user, *env, *map(str, words)]

    def attempt(self, *words) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.command(*words), capture_output=True, text=True, timeout=DEADLINE_S, check=False
        )

    def run(self, *words) -> str:
        done = self.attempt(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def wait_for(self, *words) -> None:
        """Repeat a command until it succeeds."""
        wait_until(
            lambda: self.attempt(*words).returncode == 0,
            lambda: self.attempt(*words).stderr + self.log.read_text()[-3000:],
            timeout_s=DEADLINE_S,
        )

    def wait(self) -> int:
        code = self.process.wait(DEADLINE_S)
        assert "Traceback" not in self.log.read_text(), self.log.read_text()
        return code

    def stop(self) -> int:
        os.kill(wait_until(self._pid, self.log.read_text), signal.SIGTERM)
        return self.wait()

    def close(self) -> None:
        # `--kill-child` does not outlast a change of user.
        if (pid := self._pid()) is not None:
            os.kill(pid, signal.SIGKILL)
        self.process.kill()
        self.process.wait()
