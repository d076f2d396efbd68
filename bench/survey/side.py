"""Kvorum or stock etcd: its programs, the processes that it starts, and what they have cost."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Self

from tests.support.servers import Server, descendants, free_port, is_healthy
from tests.support.waiting import wait_until

from bench.members import new_server
from bench.survey.calls import TIMEOUT_S, Calls
from kvorum.errors import CorruptionError
from kvorum.mvcc.revision import main_of
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import KEY

QUICK_ELECTION = "--election-timeout=500"
"""It only shortens the wait for a new stock member."""


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its descendants, including those that have ended."""
    total_s = 0.0
    for one in (pid, *descendants(pid)):
        with suppress(OSError):
            fields = Path(f"/proc/{one}/stat").read_text().rpartition(")")[2].split()
            total_s += (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
            total_s += time.clock_gettime(~one << 3 | 2)  # as clock_getcpuclockid, in nanoseconds
    return total_s


class Proxy(Server):
    """A gRPC proxy or a gateway, which has none of a member's flags."""

    def flags(self) -> list[str]:
        return [f"--listen-addr={self.target}", *self.extra_flags]


class Endpoint(Calls):
    """A server process, and calls to it. The end of a `with` block removes it."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.target)
        self.server = server
        self.flag = f"--endpoints={server.target}"

    @property
    def pid(self) -> int:
        return self.server.pid

    @property
    def identity(self) -> list[str]:
        """The flags with which a restore creates this member's data directory."""
        return [flag for flag in self.server.flags() if flag.startswith(_IDENTITY)]

    def start(self) -> Self:
        self.server.start()
        return self.wait_ready()

    def wait_ready(self) -> Self:
        server = self.server
        wait_until(
            lambda: is_healthy(server.client_port) or server.returncode is not None,
            server.log_text,
            timeout_s=TIMEOUT_S,
            interval_s=0.01,
        )
        server.wait_ready()  # reports an exit
        return self

    def wait_committed(self, revision: int) -> None:
        """Wait until the database file has a revision, without a request that would cost CPU."""

        def has_revision() -> bool:
            path = self.server.data_dir / "member/snap/db"
            with suppress(CorruptionError), BoltFile.open(path, lock=False) as file:  # it changes
                return (row := file.last(KEY.name)) is not None and main_of(row[0]) >= revision
            return False

        wait_until(has_revision, f"revision {revision} is not committed", interval_s=0.02)

    def save(self, path: Path) -> Path:
        with path.open("wb") as file:
            file.writelines(response.blob for response in self.Snapshot())
        return path

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
        if self.server.process:
            self.server.kill9()
        shutil.rmtree(self.server.data_dir, ignore_errors=True)


_IDENTITY = ("--name=", "--data-dir=", "--initial-")


class Side:
    """The programs beside one `etcd` command. `stack` ends whatever a cell has left running."""

    def __init__(self, etcd: str, stack: ExitStack, stock: Side | None = None) -> None:
        self.stock = stock or self
        self.is_stock = stock is None
        self.stack = stack
        self.cost_s = 0.0
        self.round = 0
        self._etcd = etcd
        self._folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-"))
        # No ETCDCTL_* of the caller, and bytecode is cached as after an installation.
        self._env = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8"}
        self._env |= dict.fromkeys(("HOME", "TMPDIR"), self._folder)

    def program(self, name: str) -> list[str]:
        """Return the command of `etcd`, `etcdctl`, `etcdutl`, `kvorum` or `python`."""
        if name != "python":
            return shlex.split(self._etcd.removesuffix("etcd") + name)
        interpreter, is_module, _ = self._etcd.partition(" -m ")
        return shlex.split(interpreter) if is_module else [sys.executable, "-P"]

    def new_folder(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self._folder))

    # Servers.

    def new_member(self, *flags: str, name: str = "m1", **fields: Any) -> Endpoint:
        """Return a member that is not started yet."""
        folder, env = str(self.new_folder()), {"PYTHONDONTWRITEBYTECODE": ""}
        server = new_server(self._etcd, folder, name, extra_flags=[*flags], env=env, **fields)
        return self.stack.enter_context(Endpoint(server))

    def member(self, *flags: str, **fields: Any) -> Endpoint:
        return self.new_member(QUICK_ELECTION, *flags, **fields).start()

    def new_cluster(self, size: int, *flags: str) -> list[Endpoint]:
        members = [self.new_member(*flags, name=f"m{number + 1}") for number in range(size)]
        peers = ",".join(f"{one.server.name}={one.server.peer_url}" for one in members)
        for member in members:
            member.server.extra_flags.append(f"--initial-cluster={peers}")
        return members

    def proxy(self, kind: str, member: Endpoint, *flags: str) -> Endpoint:
        """Start a `grpc-proxy` or a `gateway`."""
        folder, port = self.new_folder(), free_port()
        if kind == "grpc-proxy":
            flags += f"--data-dir={folder}/data", f"--advertise-client-url=127.0.0.1:{port}"
        server = Proxy(
            command=[*self.program("etcd"), kind, "start"],
            name=kind,
            data_dir=folder / "data",
            log_path=folder / "log",
            client_port=port,
            peer_port=0,
            extra_flags=[member.flag, *flags],
        )
        return self.stack.enter_context(Endpoint(server)).start()

    # Costs.

    @contextmanager
    def cpu(self, *processes: Endpoint | subprocess.Popen[bytes]) -> Iterator[None]:
        """Count the CPU time of the processes during the block, with their background work."""
        before_s = sum(cpu_s(process.pid) for process in processes)
        yield
        self.cost_s += sum(cpu_s(process.pid) for process in processes) - before_s

    @contextmanager
    def free(self) -> Iterator[None]:
        """Do not count the commands of the block."""
        before_s = self.cost_s
        yield
        self.cost_s = before_s

    # Commands.

    @contextmanager
    def start(self, name: str, *words: object, **streams: Any) -> Iterator[subprocess.Popen[bytes]]:
        """Run a program during the block."""
        command = [*self.program(name), *map(str, words)]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL) | streams
        with subprocess.Popen(command, cwd=self._folder, env=self._env, **streams) as process:
            limit = threading.Timer(TIMEOUT_S, process.kill)
            limit.start()
            try:
                yield process
            finally:
                limit.cancel()
                process.kill()

    def run(
        self,
        name: str,
        *words: object,
        until: Callable[[bytes], object] | None = None,
        exits: Sequence[int] = (0,),
    ) -> bytes:
        """Count a command's CPU time, and return its output.

        Args:
            until: for a command that never ends. It gets the end of the output so far.
        """
        with (
            tempfile.TemporaryFile() as output,
            tempfile.TemporaryFile() as errors,
            self.start(name, *words, stdout=output, stderr=errors) as process,
        ):
            if until:
                wait_until(lambda: until(_tail(output)), lambda: _tail(errors), interval_s=0.05)
                os.kill(process.pid, signal.SIGTERM)
            _, status, usage = os.wait4(process.pid, 0)
            code = process.returncode = os.waitstatus_to_exitcode(status)
            assert until or code in exits, f"{name} exited with {code}: {_tail(errors).decode()}"
            self.cost_s += usage.ru_utime + usage.ru_stime
            output.seek(0)
            return output.read()


def _tail(file: Any, size_bytes: int = 2000) -> bytes:
    """Read without moving the position, which the writing process shares."""
    return os.pread(file.fileno(), size_bytes, max(0, os.fstat(file.fileno()).st_size - size_bytes))
