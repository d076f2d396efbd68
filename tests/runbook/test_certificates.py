"""The commands of docs/security.md about certificates, run as they stand there."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.params import extended
from tests.runbook.commands import DEADLINE_S, own_address, shell_blocks
from tests.servers import server_environment
from tests.stock import require_stock
from tests.waiting import wait_until

MEMBERS = ("m1", "m2", "m3")


def commands_under(heading: str) -> list[str]:
    return shell_blocks("security.md", heading)


class Machines:
    """A folder in the place of some machines, whose addresses are of the loopback."""

    def __init__(self, folder: Path, path: str) -> None:
        self.folder = folder
        self._network = own_address().rpartition(".")[0]
        self._env = server_environment({"PATH": path})

    def address(self, number: int) -> str:
        return f"{self._network}.{number}"

    def start(self, text: str, log: int, **env: str) -> subprocess.Popen[str]:
        """Run a command of the page."""
        text = text.replace("10.0.0.", f"{self._network}.")
        for path in ("/etc/etcd", "/etc/kubernetes"):
            text = text.replace(path, f"{self.folder}{path}")
        text = text.replace("/var/lib/etcd", f"{self.folder}/$NAME")
        return subprocess.Popen(
            ["sh", "-ec", text],
            cwd=self.folder,
            env=self._env | env,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, text: str, code: int = 0) -> str:
        process = self.start(text, subprocess.PIPE)
        told, _ = process.communicate(timeout=DEADLINE_S)
        assert process.returncode == code, (text, told)
        return told

    @contextlib.contextmanager
    def cluster(self, text: str) -> Iterator[list[Path]]:
        """Three members, started by `text`; their logs."""
        logs = [self.folder / f"{name}.log" for name in MEMBERS]
        processes = []
        try:
            for number, (name, log) in enumerate(zip(MEMBERS, logs, strict=True), start=1):
                with log.open("wb") as file:
                    process = self.start(
                        f"exec {text}", file.fileno(), NAME=name, IP=self.address(number)
                    )
                processes.append(process)
            for log in logs:
                wait_until(
                    lambda log=log: "ready to serve client requests" in log.read_text(),
                    f"{log.stem} serves",
                )
            yield logs
        finally:
            for process in processes:
                process.terminate()
            for process in processes:
                process.wait(DEADLINE_S)


@pytest.fixture(params=["kvorum", extended("stock3.5"), "stock3.6"])
def machines(request: pytest.FixtureRequest, tmp_path: Path, shell_path: str) -> Machines:
    if request.param == "kvorum":
        return Machines(tmp_path, shell_path)
    (programs := tmp_path / "bin").mkdir()
    (programs / "etcd").symlink_to(require_stock(request.param.removeprefix("stock")).etcd)
    return Machines(tmp_path, f"{programs}{os.pathsep}{shell_path}")


def test_C1_C2_C4_T8_five_commands_secure_a_cluster(machines: Machines) -> None:
    making, starting, asking = commands_under("Secure a cluster with mTLS")
    commands = [*making.splitlines(), starting, asking]
    assert len(commands) == 5
    machines.run(making)
    (machines.folder / "etc").mkdir()
    (machines.folder / "etc" / "etcd").symlink_to(machines.folder / "pki")
    with machines.cluster(starting):
        assert machines.run(asking).count("is healthy") == 3
        nobody = re.sub(r"ETCDCTL_CERT=.*", "ETCDCTL_COMMAND_TIMEOUT=2s", asking)
        assert "unhealthy" in machines.run(nobody, code=1)
        machines.run("kvorum pki issue client laptop")
        laptop = asking.replace("root", "laptop").replace("endpoint health", "put k v")
        assert machines.run(laptop).endswith("OK\n")
        showing, renewing, revoking = commands_under("Manage certificates")
        machines.run(asking + showing)
        machines.run(renewing)
        machines.run(revoking)
        refused = laptop.replace("put", "--command-timeout=2s put")
        assert "OK" not in machines.run(refused, code=1)
        assert machines.run(asking).count("is healthy") == 3


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_rbac_page_commands_allow_curl_login(tmp_path: Path, shell_path: str) -> None:
    machines = Machines(tmp_path, shell_path)
    making, starting, asking = commands_under("Secure a cluster with mTLS")
    machines.run(making)
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc" / "etcd").symlink_to(tmp_path / "pki")
    text = "".join(commands_under("RBAC: users and roles")).replace("…", "secret")
    without_prompts = re.sub(r"(user add |--user=)\w+", r"\g<0>:secret", text)
    with machines.cluster(starting):
        assert '"Ymx1ZQ=="' in machines.run(asking + without_prompts)  # blue


def test_T8_ca_rotation_and_kubeadm_page_commands_succeed(tmp_path: Path, shell_path: str) -> None:
    machines = Machines(tmp_path, shell_path)
    machines.run(commands_under("Secure a cluster with mTLS")[0])
    for text in commands_under("Rotate the CA"):
        machines.run(text)
    machines.run("kvorum pki show pki/*.crt")
    for text in shell_blocks("kubernetes.md"):
        machines.run(text)
    machines.run("kvorum pki show /etc/kubernetes/pki/*.crt /etc/kubernetes/pki/etcd/*.crt")
