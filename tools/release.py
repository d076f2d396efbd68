"""Build the sdists and wheels into a directory, and try them and the archive there: `make release`.

The wheels are built from the sdists by pip, as a user would. Each file is installed into an empty
environment, away from the checkout. Those of `kvorum` run a cluster, and those of `kvorum-client`
use the archive's. `kvorum-testing` has only a wheel, whose fixtures run a test.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
CLIENT = """
import sys
from kvorum import Etcd
with Etcd(sys.argv[1], timeout_s=30) as etcd, etcd.lock("lock") as lock:
    etcd.put("client", sys.argv[2], guard=lock)
    print(etcd.get("client"))
"""
READY_S = 120
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(("ETCD", "HATCH_", "PYTHONPATH"))
}


def run(*command: object, **variables: str) -> str:
    words, env = list(map(str, command)), ENVIRONMENT | variables
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True, env=env).stdout


def build(project: Path, name: str, directory: Path, *, is_compiled: bool = False) -> list[Path]:
    """Return the sdist, the pure wheel and, if asked for, the compiled one."""
    sdist = directory / f"{name}-{VERSION}.tar.gz"
    for old in (sdist, *directory.glob(f"{name}-*.whl")):
        old.unlink(missing_ok=True)
    hatchling = [sys.executable, "-m", "hatchling", "build", "--target=sdist"]
    run("env", "-C", project, *hatchling, f"--directory={directory}")
    wheel = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-cache-dir", "-w", directory]
    run(*wheel, sdist)
    if is_compiled:
        run(*wheel, sdist, HATCH_BUILD_HOOKS_ENABLE="true")
    return [sdist, *directory.glob(f"{name}-*.whl")]


def install(file: Path, directory: Path) -> Path:
    """Return the directory with the commands."""
    if "-linux-" in file.name:
        run("env", "-C", file.parent, "sha256sum", "--check", f"{file.name}.sha256")
        run("tar", "--extract", "--file", file, "--directory", directory, "--strip-components=1")
    else:
        run(sys.executable, "-m", "venv", directory)
        run(directory / "bin/pip", "install", "--quiet", file)
    return directory / "bin"


def free_client_ports() -> list[int]:
    """Return three ports that are free, each with the next one, for its peer."""
    ports: list[int] = []
    with ExitStack() as stack:
        while len(ports) < 3:
            port = stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
            try:
                stack.enter_context(socket.create_server(("127.0.0.1", port + 1)))
            except (OSError, OverflowError):
                continue
            ports.append(port)
    return ports


@contextmanager
def cluster_of(file: Path) -> Iterator[list[str]]:
    """Run three members from a file, see that they replicate a write, and yield their endpoints."""
    with tempfile.TemporaryDirectory() as directory:
        programs, ports = install(file, Path(directory)), free_client_ports()
        if ("compiled" in run(programs / "etcd", "--version")) != ("linux" in file.name):
            sys.exit(f"{file.name} is not the build that its name says")
        endpoints = [f"127.0.0.1:{port}" for port in ports]
        command = [programs / "kvorum", "local-cluster", f"--dir={directory}/cluster"]
        command.append(f"--client-ports={','.join(map(str, ports))}")
        etcdctl = programs / "etcdctl"
        health = [etcdctl, f"--endpoints={','.join(endpoints)}", "endpoint", "health"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, env=ENVIRONMENT) as cluster:
            try:
                deadline = time.monotonic() + READY_S
                while subprocess.run(
                    health, capture_output=True, check=False, env=ENVIRONMENT
                ).returncode:
                    if cluster.poll() is not None or time.monotonic() > deadline:
                        sys.exit(f"the cluster of {file.name} did not become healthy")
                run(etcdctl, f"--endpoints={endpoints[0]}", "put", "file", file.name)
                for endpoint in endpoints:
                    found = run(etcdctl, f"--endpoints={endpoint}", "get", "file")
                    if found.split() != ["file", file.name]:
                        sys.exit(f"{file.name}: {endpoint} returned {found!r}")
                yield endpoints
            finally:
                cluster.terminate()


def check_client(file: Path, endpoints: list[str]) -> None:
    with tempfile.TemporaryDirectory() as directory:
        python = install(file, Path(directory)) / "python"
        if run(python, "-c", CLIENT, ",".join(endpoints), file.name).strip() != file.name:
            sys.exit(f"{file.name} did not read back its write")


def check_fixtures(directory: Path) -> None:
    """Build the wheel of `kvorum-testing`, and run a test with it and the client's wheel."""
    run(sys.executable, "-m", "pip", "wheel", "--no-deps", "-w", directory, ROOT / "testing")
    client, testing = (
        directory / f"kvorum_{name}-{VERSION}-py3-none-any.whl" for name in ("client", "testing")
    )
    with tempfile.TemporaryDirectory() as folder:
        programs, test = install(client, Path(folder)), Path(folder, "test_put.py")
        run(programs / "pip", "install", "--quiet", client, testing, "pytest")
        test.write_text("def test_put(etcd):\n    assert etcd.put('key', 'value') == 2\n")
        run(programs / "pytest", test)
    print(f"{testing.name}: a test with its fixtures passed", flush=True)


def main() -> None:
    directory = Path(sys.argv[1]).absolute()
    (archive,) = directory.glob(f"kvorum-{VERSION}-linux-*.tar.gz")
    with cluster_of(archive) as endpoints:
        print(f"{archive.name}: three members replicated a write", flush=True)
        for file in build(ROOT / "client", "kvorum_client", directory):
            check_client(file, endpoints)
            print(f"{file.name}: a write under a lock was read back", flush=True)
    check_fixtures(directory)
    for file in build(ROOT, "kvorum", directory, is_compiled=True):
        with cluster_of(file):
            print(f"{file.name}: three members replicated a write", flush=True)


if __name__ == "__main__":
    main()
