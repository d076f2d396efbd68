"""A virtual machine under qemu, and a root shell in it.

Its network reaches nothing. The host reaches its SSH port and its API server, on loopback.
"""

import os
import re
import shlex
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.support.servers import free_port
from tests.support.waiting import wait_until

COMMAND_S_MAX = 1800
EMULATE = "KVORUM_NODE_EMULATE"
"""The variable that chooses emulation although there is a /dev/kvm."""
KVM_BOOT_S_MAX = 180
KVM_FAILS = f"If /dev/kvm cannot run a guest here, as in some virtual machines, set {EMULATE}=1"
KVM = ("-accel", "kvm", "-cpu", "host", "-smp", "2")
EMULATION = ("-accel", "tcg,tb-size=2048", "-cpu", "Westmere", "-icount", "shift=0")
"""An emulated CPU is over ten times slower than a real one, and a control plane on it misses its
own deadlines. With `-icount`, each instruction advances the guest's clock by 1 ns, however long it
takes here. So the guest sees a 1 GHz CPU on any host, under any load, and needs no longer timeouts.
qemu emulates the vector instructions of newer CPUs more slowly than the code that they replace.
"""

Answers = Mapping[str, Callable[[re.Match[str]], str]]
"""The pattern of a prompt → what returns the line to type."""


class Guest:
    """Boots `disk`, with the kernel and the SSH key that are beside it."""

    def __init__(self, disk: Path, work: Path, *, keeps_changes: bool = False) -> None:
        self.api_port, ssh_port = free_port(), free_port()
        self.console = work / "console.log"
        self._started = time.monotonic()
        self._uses_kvm = os.access("/dev/kvm", os.R_OK | os.W_OK) and not os.environ.get(EMULATE)
        self._ssh_config = work / "ssh_config"
        self._ssh_config.write_text(
            f"Host node\n HostName 127.0.0.1\n Port {ssh_port}\n User root\n"
            f" IdentityFile {disk.parent / 'key'}\n IdentitiesOnly yes\n BatchMode yes\n"
            " StrictHostKeyChecking no\n UserKnownHostsFile /dev/null\n LogLevel ERROR\n"
            f" KexAlgorithms curve25519-sha256\n ControlPath {work / 'ssh'}\n"
            " ControlMaster auto\n ControlPersist yes\n"
        )
        ports = f"hostfwd=tcp:127.0.0.1:{ssh_port}-:22,hostfwd=tcp:127.0.0.1:{self.api_port}-:6443"
        drive = f"file={disk},format=raw,if=virtio,cache=unsafe"
        self._command = [
            *("qemu-system-x86_64", "-nodefaults", "-display", "none", "-no-reboot"),
            *(KVM if self._uses_kvm else EMULATION),
            *("-m", "6G", "-device", "virtio-rng-pci", "-serial", f"file:{self.console}"),
            *("-kernel", disk.parent / "vmlinuz", "-initrd", disk.parent / "initrd.img"),
            *("-append", "root=/dev/vda rw console=ttyS0 net.ifnames=0 mitigations=off norandmaps"),
            *("-drive", drive if keeps_changes else f"{drive},snapshot=on"),
            *("-nic", f"user,model=virtio-net-pci,restrict=on,ipv6=off,{ports}"),
        ]

    def __enter__(self) -> Guest:
        self._qemu = subprocess.Popen(list(map(str, self._command)), stdin=subprocess.DEVNULL)

        advice = KVM_FAILS if self._uses_kvm else ""

        def has_booted():
            assert self._qemu.poll() is None, f"qemu has exited. {advice}"
            return self.succeeds("systemctl is-active containerd", "-oConnectTimeout=20")

        def describe():
            return f"{self.console.read_text()}\nThe guest has not booted. {advice}"

        try:
            timeout_s = KVM_BOOT_S_MAX if self._uses_kvm else COMMAND_S_MAX
            wait_until(has_booted, describe, timeout_s=timeout_s, interval_s=2)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_) -> None:
        self._qemu.kill()  # which also ends the shared SSH connection
        self._qemu.wait()

    def shut_down(self) -> None:
        self.succeeds("systemctl poweroff")  # the connection may end first
        assert self._qemu.wait(COMMAND_S_MAX) == 0

    def _ssh(self, *options: str) -> list[str]:
        return ["ssh", "-F", str(self._ssh_config), *options, "node"]

    def upload(self, *files: Path) -> None:
        """Copy files to root's home directory."""
        subprocess.run(["scp", "-q", "-F", self._ssh_config, *files, "node:"], check=True)

    def expose(self, port: int) -> None:
        """Make a port of the host's loopback the same one of the guest's."""
        subprocess.run(self._ssh("-O", "forward", f"-R{port}:127.0.0.1:{port}"), check=True)

    def succeeds(self, script: str, *options: str) -> bool:
        return self.attempt(script, *options).returncode == 0

    def attempt(self, script: str, *options: str) -> subprocess.CompletedProcess[str]:
        command = [*self._ssh(*options), _in_shell(script)]
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )

    def output(self, script: str) -> str:
        """Run a script quietly, and return its standard output."""
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def wait_for(self, script: str) -> None:
        """Repeat a script until it succeeds. The pauses are in the guest's time."""
        self.output(f"until {script}; do sleep 3; done")

    def run(self, script: str, answers: Answers | None = None, *, code: int = 0) -> str:
        """Run a script on a terminal, as an operator does, and show and return what it prints."""
        minutes, seconds = divmod(round(time.monotonic() - self._started), 60)
        print(f"\n[{minutes}:{seconds:02}] # {script.strip()}", flush=True)
        command = [*self._ssh("-tt"), _in_shell(script)]
        printed, answered = "", 0
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as ssh:
            try:
                while chunk := ssh.stdout.read1().decode(errors="replace").replace("\r", ""):
                    print(chunk, end="", flush=True)
                    printed += chunk
                    for prompt, answer in (answers or {}).items():
                        if match := re.search(prompt, printed[answered:]):
                            answered = len(printed)
                            ssh.stdin.write(f"{answer(match)}\n".encode())
                            ssh.stdin.flush()
                assert ssh.wait() == code, f"exit code {ssh.returncode}: {script}"
            finally:
                ssh.kill()
        return printed


def _in_shell(script: str) -> str:
    """Return a command that fails if any command of the script does."""
    limit = ["timeout", "--foreground", str(COMMAND_S_MAX)]
    return shlex.join(["env", "TERM=dumb", *limit, "bash", "-euo", "pipefail", "-c", script])
