"""Build the sdists and wheels into a directory, and try them and the archive there: `make release`.

The wheels are built from the sdists by pip, as a user would. Each file is installed into an empty
environment, away from the checkout. Those of `kvorum` run a cluster, and those of `kvorum-client`
use the archive's. `kvorum-testing` has only a wheel, whose fixtures run a test.

The variable SOURCE_URL names the repository, for the packages' links.
"""

import os
import shutil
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
with Etcd(sys.argv[1], timeout_s=30) as etcd, etcd.lock("lock") as hold:
    etcd.put("client", sys.argv[2], guard=hold)
    print(etcd.get("client"))
"""
URLS = """
[project.urls]
Source = "{source}"
Documentation = "{source}/blob/v{version}/docs/README.md"
Changelog = "{source}/blob/v{version}/CHANGELOG.md"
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


def copy_source(copy: Path) -> None:
    """Copy what the packages are built from, and add the links that a clone cannot know."""
    for name in ("src", "tools", "client", "testing"):
        shutil.copytree(ROOT / name, copy / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "CHANGELOG.md", "LICENSE", ".gitignore"):
        shutil.copy(ROOT / name, copy)
    if source := os.environ.get("SOURCE_URL"):
        for project in (copy, copy / "client", copy / "testing"):
            with (project / "pyproject.toml").open("a") as file:
                file.write(URLS.format(source=source, version=VERSION))


def build_packages(directory: Path) -> None:
    """Build the sdists and the pure wheels. An index takes no wheel that is compiled here."""
    hatchling = [sys.executable, "-m", "hatchling", "build", f"--directory={directory}"]
    wheel = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-cache-dir", "-w", directory]
    wheel.append("--no-build-isolation")  # so that the lock decides which backend builds them
    with tempfile.TemporaryDirectory() as copy:
        copy_source(Path(copy))
        for name, project in (("kvorum", copy), ("kvorum_client", f"{copy}/client")):
            run("env", "-C", project, *hatchling, "--target=sdist")
            run(*wheel, directory / f"{name}-{VERSION}.tar.gz")
        run(*wheel, f"{copy}/testing")


def files_of(name: str, directory: Path) -> list[Path]:
    return [directory / f"{name}-{VERSION}{end}" for end in (".tar.gz", "-py3-none-any.whl")]


def install(file: Path, directory: Path) -> Path:
    """Return the directory with the commands."""
    if "-linux-" in file.name:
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
            except OSError, OverflowError:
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
    """Run a test with the wheels of `kvorum-testing` and the client."""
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
    build_packages(directory)
    with cluster_of(archive) as endpoints:
        print(f"{archive.name}: three members replicated a write", flush=True)
        for file in files_of("kvorum_client", directory):
            check_client(file, endpoints)
            print(f"{file.name}: a write under a lock was read back", flush=True)
    check_fixtures(directory)
    for file in files_of("kvorum", directory):
        with cluster_of(file):
            print(f"{file.name}: three members replicated a write", flush=True)


if __name__ == "__main__":
    main()
