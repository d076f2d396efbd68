"""Build the sdist and both wheels into a directory, and run a cluster from each: `make release`.

The wheels are built from the sdist by pip, as a user would. Each file is installed into an empty
environment, away from the checkout.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

READY_S = 120
ENVIRONMENT = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith(("ETCD", "HATCH_", "PYTHONPATH"))
}


def run(*command: object, **variables: str) -> str:
    words, env = list(map(str, command)), ENVIRONMENT | variables
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True, env=env).stdout


def build(directory: Path) -> list[Path]:
    for old in directory.glob("kvorum-*"):
        old.unlink()
    run(sys.executable, "-m", "hatchling", "build", "--target=sdist", f"--directory={directory}")
    (sdist,) = directory.glob("kvorum-*.tar.gz")
    wheel = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-cache-dir", "-w", directory]
    run(*wheel, sdist)
    run(*wheel, sdist, HATCH_BUILD_HOOKS_ENABLE="true")
    pure, compiled = directory.glob("kvorum-*-any.whl"), directory.glob("kvorum-*-cp3*.whl")
    return [sdist, next(pure), next(compiled)]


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


def check(file: Path, directory: Path) -> None:
    programs = directory / "venv" / "bin"
    run(sys.executable, "-m", "venv", programs.parent)
    run(programs / "pip", "install", "--quiet", file)
    if ("compiled" in run(programs / "etcd", "--version")) != ("-cp3" in file.name):
        sys.exit(f"{file.name} is not the build that its name says")
    ports = free_client_ports()
    endpoints = [f"127.0.0.1:{port}" for port in ports]
    command = [programs / "kvorum", "local-cluster", f"--dir={directory / 'cluster'}"]
    command.append(f"--client-ports={','.join(map(str, ports))}")
    health = [programs / "etcdctl", f"--endpoints={','.join(endpoints)}", "endpoint", "health"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, env=ENVIRONMENT) as cluster:
        try:
            deadline = time.monotonic() + READY_S
            while subprocess.run(
                health, capture_output=True, check=False, env=ENVIRONMENT
            ).returncode:
                if cluster.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"the cluster of {file.name} did not become healthy")
            run(programs / "etcdctl", f"--endpoints={endpoints[0]}", "put", "file", file.name)
            for endpoint in endpoints:
                found = run(programs / "etcdctl", f"--endpoints={endpoint}", "get", "file")
                if found.split() != ["file", file.name]:
                    sys.exit(f"{file.name}: {endpoint} returned {found!r}")
        finally:
            cluster.terminate()


def main() -> None:
    for file in build(Path(sys.argv[1]).absolute()):
        with tempfile.TemporaryDirectory() as directory:
            check(file, Path(directory))
        print(f"{file.name}: three members replicated a write", flush=True)


if __name__ == "__main__":
    main()
