"""Server processes for tests and benchmarks.

    with start_server() as server:
        ...  # server.client_url, server.kill9(), server.restart(), server.log_text()

The default kind, `"kvorum"`, is the server under test: `python -m kvorum.cli.etcd`, or the etcd
binary that KVORUM_TEST_SERVER names, which validates the tests themselves against stock etcd.
`"stock3.6"` is that version of stock etcd, and `"stock"` 3.5. Any other kind is a binary's path.

Servers listen on 127.0.0.1, and are stopped by pid when the `with` block ends.
"""

import contextlib
import http.client
import importlib.util
import itertools
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Any, NamedTuple

from tests.support.waiting import wait_until

READY_DEADLINE_S = 60.0
STOP_DEADLINE_S = 60.0
LOG_TAIL_CHARS = 4000

# Below Linux's ephemeral ports, so that no outgoing connection takes a member's port while it
# restarts.
_PORT_RANGE = range(12_000, 32_000)
_BLOCK_RANGE = range(32_000, 32_768)


def _own_ports() -> Iterator[int]:
    """Cycle through this worker's ports, which no other xdist worker has.

    The order is not seeded, so that concurrent runs rarely collide.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers_count = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    ports = list(_PORT_RANGE[worker % workers_count :: workers_count])
    SystemRandom().shuffle(ports)
    return itertools.cycle(ports)


_ports = _own_ports()


class ServerError(Exception):
    """A server process failed to start or stop. The message ends with the tail of its log."""


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


def free_port() -> int:
    """Return an unused TCP port on 127.0.0.1. The ports next to it are other workers'."""
    for port in itertools.islice(_ports, 200):
        if _is_free(port):
            return port
    raise ServerError("no free port found")


def free_port_block(size: int) -> int:
    """Return the first of `size` consecutive unused ports, which `free_port` gives to nobody."""
    firsts = list(_BLOCK_RANGE[:-size:size])
    SystemRandom().shuffle(firsts)
    for first in firsts:
        if all(map(_is_free, range(first, first + size))):
            return first
    raise ServerError("no free ports found")


def server_command(kind: str = "kvorum") -> list[str]:
    """Return the command that starts a server of `kind`, without flags."""
    if kind == "kvorum":
        kind = os.environ.get("KVORUM_TEST_SERVER", "")
        if not kind:
            return [sys.executable, "-m", "kvorum.cli.etcd"]
    if stock := re.fullmatch(r"stock([\d.]*)", kind):
        from tests.support.stock import require_stock  # noqa: PLC0415 - it imports this module

        return [str(require_stock(stock[1] or "3.5").etcd)]
    return [kind]


def under_test_is_stock() -> bool:
    """Return whether KVORUM_TEST_SERVER replaces Kvorum by another binary."""
    return bool(os.environ.get("KVORUM_TEST_SERVER"))


def server_environment(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the environment without ETCD_*, so that the caller's shell configures no server."""
    env = {k: v for k, v in os.environ.items() if not k.startswith("ETCD_")}
    spec = importlib.util.find_spec("kvorum")
    if spec is not None and spec.submodule_search_locations:
        # The child must import the same build as this process.
        source = str(Path(spec.submodule_search_locations[0]).parent)
        known = env.get("PYTHONPATH", "")
        env["PYTHONPATH"] = f"{source}{os.pathsep}{known}" if known else source
    env.update(extra or {})
    return env


@dataclass(slots=True, kw_only=True)
class Server:
    """One server process on one data directory. Made by `start_server`."""

    command: list[str]
    name: str
    data_dir: Path
    log_path: Path
    client_port: int
    peer_port: int
    host: str = "127.0.0.1"
    """The address of both listeners."""
    client_schemes: tuple[str, ...] = ("http",)
    """The client port may serve both schemes; the health check needs `http`."""
    peer_scheme: str = "http"
    extra_flags: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None

    @property
    def client_url(self) -> str:
        return f"http://{self.host}:{self.client_port}"

    @property
    def secure_url(self) -> str:
        """The client URL for TLS."""
        return f"https://{self.host}:{self.client_port}"

    @property
    def target(self) -> str:
        """`host:port` of the client listener, as a gRPC target."""
        return f"{self.host}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"{self.peer_scheme}://{self.host}:{self.peer_port}"

    @property
    def pid(self) -> int:
        if self.process is None:
            raise ServerError("the server has not been started")
        return self.process.pid

    @property
    def returncode(self) -> int | None:
        """Exit code, negative for a signal; None while it runs."""
        return None if self.process is None else self.process.poll()

    def flags(self) -> list[str]:
        clients = ",".join(
            f"{scheme}://{self.host}:{self.client_port}" for scheme in self.client_schemes
        )
        return [
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={self.name}={self.peer_url}",
            *self.extra_flags,
        ]

    def start(self) -> None:
        """Start the process. Does not wait: see `wait_ready` and `wait_exit`."""
        if self.process is not None and self.process.poll() is None:
            raise ServerError(f"{self.name} runs already as process {self.process.pid}")
        env = server_environment(self.env)
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [*self.command, *self.flags()],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=env,
            )

    def wait_ready(self, deadline_s: float = READY_DEADLINE_S) -> None:
        """Wait until /health reports healthy. Raises ServerError if the process exits."""

        def is_ready() -> bool:
            if is_healthy(self.client_port, host=self.host):
                return True
            if self.returncode is not None:
                raise ServerError(
                    f"exited with {self.returncode} before it was ready{self._tail()}"
                )
            return False

        wait_until(is_ready, lambda: f"not ready{self._tail()}", timeout_s=deadline_s)

    def wait_versions(self) -> None:
        """Wait for the cluster and storage versions, which stock sets only after it is ready."""

        def are_set() -> bool:
            with urllib.request.urlopen(f"{self.peer_url}/version", timeout=10) as response:
                versions = json.load(response)
            # Until stock has stored its storage version, it reports "unknown" or detects 3.5.0.
            cluster = versions["etcdcluster"]
            return cluster != "not_decided" and versions.get("storage", cluster) == cluster

        wait_until(are_set, lambda: f"a version is not set{self._tail()}")

    def wait_exit(self, deadline_s: float = STOP_DEADLINE_S) -> int:
        """Wait for the process to exit, and return its exit code."""
        assert self.process is not None
        try:
            return self.process.wait(deadline_s)
        except subprocess.TimeoutExpired:
            raise ServerError(f"still runs after {deadline_s} s{self._tail()}") from None

    def kill9(self) -> None:
        """SIGKILL, and wait until the process is gone."""
        self._signal(signal.SIGKILL)

    def terminate(self, deadline_s: float = STOP_DEADLINE_S) -> int:
        """SIGTERM; returns the exit code (negative: died of that signal)."""
        return self._signal(signal.SIGTERM, deadline_s)

    def restart(self, *, wait: bool = True, deadline_s: float = READY_DEADLINE_S) -> None:
        """Restart on the same data directory and ports, after SIGTERM if it is running."""
        if self.returncode is None and self.process is not None:
            self.terminate()
        self.start()
        if wait:
            self.wait_ready(deadline_s)

    def stop(self) -> None:
        """Send SIGTERM, then SIGKILL if necessary."""
        if self.process is None or self.process.poll() is not None:
            return
        try:
            self.terminate()
        except ServerError:
            self.kill9()

    def log_text(self) -> str:
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def wait_log(self, text: str, deadline_s: float = READY_DEADLINE_S) -> str:
        """Wait until the server log contains `text`, and return its complete lines.

        A thread writes them in order, so a line may appear after the response that it is about.
        """

        def lines_with_text() -> str:
            lines = self.log_text().rpartition("\n")[0]
            return lines if text in lines else ""

        return wait_until(
            lines_with_text,
            lambda: f"{self.name} has not logged {text!r}{self._tail()}",
            timeout_s=deadline_s,
        )

    def request(self, path: str, body: bytes | str | None = None, **options: Any) -> Response:
        """Send an HTTP request to the client port; see `http_request`."""
        return http_request(self.target, path, body, **options)

    def metric(self, series: str) -> float:
        """Return the value of the only series that matches a regular expression."""
        (value,) = re.findall(rf"(?m)^{series} (\S+)$", self.request("/metrics").text)
        return float(value)

    def pids(self) -> list[int]:
        """The process and its descendants."""
        return [self.pid, *descendants(self.pid)]

    def memory_bytes(self) -> int:
        """Resident memory (VmRSS) of the process and of its children."""
        return sum(map(_resident_bytes, self.pids()))

    def _signal(self, number: signal.Signals, deadline_s: float = STOP_DEADLINE_S) -> int:
        assert self.process is not None
        if self.process.poll() is None:
            self.process.send_signal(number)
        return self.wait_exit(deadline_s)

    def _tail(self) -> str:
        return f"; end of its log:\n{self.log_text()[-LOG_TAIL_CHARS:]}"


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode()


def http_request(
    target: str,
    path: str,
    body: bytes | str | None = None,
    *,
    method: str = "",
    headers: Mapping[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
    timeout_s: float = READY_DEADLINE_S,
) -> Response:
    """Send one request to `host:port` on a new connection: by default GET, or POST with a body."""
    kind = partial(http.client.HTTPSConnection, context=tls) if tls else http.client.HTTPConnection
    with contextlib.closing(kind(target, timeout=timeout_s)) as connection:
        connection.request(method or ("GET" if body is None else "POST"), path, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


def is_healthy(port: int, *, host: str = "127.0.0.1", timeout_s: float = 5.0) -> bool:
    """Whether GET /health on `host`:`port` answers `"health":"true"`."""
    try:
        body = http_request(f"{host}:{port}", "/health", timeout_s=timeout_s).body
        return bool(json.loads(body).get("health") == "true")
    except OSError, http.client.HTTPException, ValueError:
        return False


@contextlib.contextmanager
def start_server(
    kind: str = "kvorum",
    *,
    data_dir: Path | None = None,
    name: str = "m1",
    extra_flags: Sequence[str] = (),
    env: Mapping[str, str] | None = None,
    client_schemes: tuple[str, ...] = ("http",),
    peer_scheme: str = "http",
    client_port: int | None = None,
    peer_port: int | None = None,
    wait: bool = True,
    deadline_s: float = READY_DEADLINE_S,
) -> Iterator[Server]:
    """Run a server during the `with` block; then stop it and remove its files.

    Args:
        kind: see the module's docstring.
        data_dir: kept after the block when given; else a new one, removed with its log.
        extra_flags: come last, so they override ours.
        env: more environment variables of the process.
        client_schemes: `https` needs certificate flags.
        peer_scheme: likewise.
        wait: False returns at once after the start, for servers that are meant to fail.
        deadline_s: how long it may take to become ready.
    """
    directory = Path(tempfile.mkdtemp(prefix="kvorum-server-"))
    server = Server(
        command=server_command(kind),
        name=name,
        data_dir=directory / "data" if data_dir is None else Path(data_dir),
        log_path=directory / "log",
        client_port=client_port or free_port(),
        peer_port=peer_port or free_port(),
        client_schemes=client_schemes,
        peer_scheme=peer_scheme,
        extra_flags=list(extra_flags),
        env=dict(env or {}),
    )
    try:
        server.start()
        if wait:
            server.wait_ready(deadline_s)
        yield server
    finally:
        server.stop()
        shutil.rmtree(directory, ignore_errors=True)


def _resident_bytes(pid: int) -> int:
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return 0  # ended meanwhile
    for line in status.splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    return 0  # a zombie has no memory


def descendants(pid: int) -> list[int]:
    pids: list[int] = []
    with contextlib.suppress(OSError):
        for task in list(Path(f"/proc/{pid}/task").iterdir()):
            with contextlib.suppress(OSError):  # the thread has exited
                for child in map(int, (task / "children").read_text().split()):
                    pids += [child, *descendants(child)]
    return pids


def workers_of(pid: int, module: str) -> dict[int, str]:
    """Return the command lines, by pid, of the descendants that run `module`."""
    commands = {}
    for child in descendants(pid):
        with contextlib.suppress(OSError):
            if module in (command := Path(f"/proc/{child}/cmdline").read_text()):
                commands[child] = command
    return commands


def processes_with(text: str) -> list[str]:
    """Return the pids of all processes whose command line contains `text`."""
    pids = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if text.encode() in path.read_bytes():
                pids.append(path.parent.name)
    return pids
