"""The procedures of docs/start/install.md, with the output that the page shows."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.network.namespace import why_not
from tests.support.release.containers import ROOT, require_archive, require_image
from tests.support.runbook.manual_operator import Operator, following_the_manual

pytestmark = pytest.mark.extended

# Podman's defaults need systemd, cgroup v2 (for crun) and the right to raise resource limits.
CONTAINERS_CONF = """\
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "runc"
"""
STORAGE_CONF = """\
[storage]
driver = "overlay"
graphroot = "{0}/storage"
runroot = "/run/containers"
"""


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    """Somebody who has Python, but not Kvorum."""
    with following_the_manual(tmp_path, f"{sys.base_prefix}/bin:{os.defpath}") as operator:
        operator.variables["PYTHONPATH"] = ""
        yield operator


def test_archive(operator: Operator, tmp_path: Path) -> None:
    archive = require_archive()
    for name in (archive.name, "SHA256SUMS"):
        (operator.home / name).symlink_to(archive.with_name(name))
    (tmp_path / "opt").mkdir()
    architecture = archive.name.removesuffix(".tar.gz").rpartition("-")[2]
    operator.places |= {"/opt": str(tmp_path / "opt"), "amd64": architecture}
    del operator.places["/opt/kvorum/bin"]  # which stands for this environment on other pages
    operator.open("start/install.md", "Archive")
    operator.run_rest()


@pytest.fixture
def podman_host(operator: Operator, tmp_path: Path) -> Iterator[list[str]]:
    """The prefix of a command on a host with its own network, containers and processes."""
    if reason := why_not() or (not shutil.which("podman") and "no podman"):
        pytest.skip(reason)
    (tmp_path / "containers.conf").write_text(CONTAINERS_CONF)
    (tmp_path / "storage.conf").write_text(STORAGE_CONF.format(tmp_path))
    operator.variables |= {
        "CONTAINERS_CONF": str(tmp_path / "containers.conf"),
        "CONTAINERS_STORAGE_CONF": str(tmp_path / "storage.conf"),
        "PATH": f"{Path(sys.executable).parent}:/usr/sbin:{operator.variables['PATH']}",
    }
    # The shell ends with its stdin, and the kernel then kills the rest of the PID namespace.
    script = "mount -t tmpfs none /run; mount -t tmpfs none /var/lib; ip link set lo up; echo; cat"
    unshare = ["unshare", "--net", "--pid", "--fork", "--mount-proc", "sh", "-ec", script]
    with subprocess.Popen(unshare, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as host:
        assert host.stdout.readline()
        pids = f"--pid=/proc/{host.pid}/ns/pid_for_children"
        yield ["nsenter", f"--target={host.pid}", "--net", "--mount", pids, f"--wd={operator.home}"]


def test_container_image(operator: Operator, podman_host: list[str]) -> None:
    def on_host(*command: object) -> str:
        env = os.environ | operator.variables
        return subprocess.check_output([*podman_host, *command], env=env, text=True)

    archive = require_archive()
    for file in (archive, require_image("3.6")):
        shutil.copy(file, operator.home)
    architecture = archive.name.removesuffix(".tar.gz").rpartition("-")[2]
    operator.places |= {"amd64": architecture, "/var/lib": "/var/lib"}  # the container's
    del operator.variables["ETCDCTL_ENDPOINTS"]
    on_host("podman", "import", "--quiet", ROOT / "build/base.tar", "debian:13-slim")
    operator.open("start/install.md", "Container image")
    while operator.pending:
        operator.run(prefix=podman_host)
    assert on_host("etcdctl", "get", "greeting") == "greeting\nhello\n"
    assert "compiled" in on_host("podman", "run", "kvorum", "etcd", "--version")


@pytest.mark.parametrize("heading", ["Python client", "From source"])
def test_pip(operator: Operator, heading: str) -> None:
    subprocess.run(["git", "clone", "--quiet", "--shared", ROOT, operator.home], check=True)
    operator.variables["PIP_COMPILE"] = "false"  # most of pip's time, and none of its output
    operator.open("start/install.md", heading)
    operator.run_rest()
