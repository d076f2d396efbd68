"""One member of a local cluster: its process, data directory and server log."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvorum.files.presence import path_exists
from kvorum.ops.local.child import start_bound_child
from kvorum.ops.local.pki import Certificates
from kvorum.runtime.children import module_command

HOST = "127.0.0.1"
KVORUM = module_command("kvorum.cli.etcd")
"""With -P, no module is imported from the working directory."""
REMOVED_TEXT = "permanently removed from the cluster"
READY_LINE = b'"msg":"ready to serve client requests"'
SERVING_LINE = b'"msg":"serving client traffic'
"""Stock 3.4 logs only this."""
STOP_S_MAX = 20.0
POLL_S = 0.02
LOG_TAIL_LINES = 5
LOG_LINE_CHARS = 500


class LocalClusterError(Exception):
    """An operation on a local cluster failed."""


class LocalMemberRemovedError(LocalClusterError):
    """A member was removed from the cluster while it was stopped."""

    def __init__(self, member: LocalMember) -> None:
        super().__init__(
            f"{member.name} was removed from the cluster and cannot restart; `replace "
            f"{member.name.removeprefix('m')}` starts a new member in its place"
        )
        self.member = member


class NotReadyError(LocalClusterError):
    """Members are running but not yet serving."""


@dataclass(slots=True)
class LocalMember:
    """One member. Its configuration is stored in cluster.json.

    A pid file records its process, so that any program on this machine can stop a member that
    another one started.
    """

    folder: Path
    """The cluster's directory, which contains the member's files."""
    name: str
    client_port: int
    peer_port: int
    initial_cluster: str = ""
    initial_cluster_state: str = "new"
    extra_flags: tuple[str, ...] = ()
    is_secured: bool = False
    """Whether it uses TLS, with the cluster's certificates."""
    program: tuple[str, ...] = KVORUM
    """The command without its flags. Not stored."""
    listen_peer_port: int = 0
    """The port behind a relay that listens on `peer_port`, if there is one. Not stored."""

    @classmethod
    def from_record(cls, folder: Path, record: dict[str, Any]) -> LocalMember:
        return cls(
            folder=folder,
            name=record["name"],
            client_port=record["client_port"],
            peer_port=record["peer_port"],
            initial_cluster=record.get("initial_cluster", ""),
            initial_cluster_state=record.get("initial_cluster_state", "new"),
            extra_flags=tuple(record["extra_flags"]),
            is_secured=record.get("is_secured", False),
        )

    def record(self) -> dict[str, Any]:
        """Return the member's entry in cluster.json, an on-disk format."""
        return {
            "name": self.name,
            "client_port": self.client_port,
            "peer_port": self.peer_port,
            "initial_cluster": self.initial_cluster,
            "initial_cluster_state": self.initial_cluster_state,
            "extra_flags": self.extra_flags,
            "is_secured": self.is_secured,
        }

    @property
    def client_url(self) -> str:
        return f"{self._scheme}://{HOST}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        return f"{self._scheme}://{HOST}:{self.peer_port}"

    @property
    def _scheme(self) -> str:
        return "https" if self.is_secured else "http"

    @property
    def data_dir(self) -> Path:
        return self.folder / self.name

    @property
    def log_path(self) -> Path:
        return self.folder / f"{self.name}.log"

    @property
    def _pid_path(self) -> Path:
        return self.folder / f"{self.name}.pid"

    def command(self) -> list[str]:
        secured = Certificates(self.folder).member_flags() if self.is_secured else []
        # The flag is a list without quoting. `start` sends stderr to the same file.
        log_output = "stderr" if "," in str(self.log_path) else self.log_path
        return [
            *self.program,
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls={self.client_url}",
            f"--advertise-client-urls={self.client_url}",
            f"--listen-peer-urls={self._scheme}://{HOST}:{self.listen_peer_port or self.peer_port}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={self.initial_cluster}",
            f"--initial-cluster-state={self.initial_cluster_state}",
            f"--log-outputs={log_output}",
            *secured,
            *self.extra_flags,
        ]

    def pid(self) -> int | None:
        """Return its process ID, or None if it is not running."""
        try:
            pid = int(self._pid_path.read_text())
            # The pid may have been reused.
            args = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        except OSError, ValueError:
            return None
        return pid if os.fsencode(f"--data-dir={self.data_dir}") in args else None

    def start(
        self, env: Mapping[str, str] | None = None, *, dies_with_parent: bool = False
    ) -> Starting:
        """Start the process. Raises LocalClusterError if it is already running.

        It outlives this process, unless `dies_with_parent`.
        """
        if self.pid() is not None:
            raise LocalClusterError(f"{self.name} is already running")
        log_start = self.log_path.stat().st_size if path_exists(self.log_path) else 0
        # A new session: Ctrl-C reaches only the parent, which then stops the member gracefully.
        with self.log_path.open("ab") as log:
            if dies_with_parent:
                process = start_bound_child(self.command(), os.environ if env is None else env, log)
            else:
                process = subprocess.Popen(
                    self.command(),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env=env,
                    start_new_session=True,
                )
        self._pid_path.write_text(str(process.pid))
        # Popen can return before the kernel has published the arguments that `pid` checks.
        while self.pid() is None and process.poll() is None:
            time.sleep(POLL_S)
        return Starting(self, process, log_start)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the process. Raises LocalClusterError if it is not running."""
        pid = self.pid()
        if pid is None:
            raise LocalClusterError(f"{self.name} is not running")
        os.kill(pid, number)

    def wait_gone(self) -> None:
        """Wait for the process to exit; send SIGKILL after 20 s."""
        deadline = time.monotonic() + STOP_S_MAX
        while (pid := self.pid()) is not None:
            if time.monotonic() > deadline:
                os.kill(pid, signal.SIGKILL)
            time.sleep(POLL_S)

    def log_tail(self, lines: int = LOG_TAIL_LINES) -> list[str]:
        if not path_exists(self.log_path):
            return []
        return self.log_path.read_text(errors="replace").splitlines()[-lines:]


@dataclass(slots=True)
class Starting:
    """A member that was just started, as a child process that must be reaped."""

    member: LocalMember
    process: subprocess.Popen[bytes]
    log_start: int

    def is_ready(self) -> bool:
        """Return whether the server log reports readiness.

        Probing the port would not do: another program might be listening there.

        Raises:
            LocalMemberRemovedError: it was removed from the cluster.
            LocalClusterError: the process has exited.
        """
        member = self.member
        if (code := self.process.poll()) is not None:
            output = member.log_path.read_bytes()[self.log_start :].decode(errors="replace")
            # A flag error is followed by the usage text, which would fill the tail.
            lines = output.partition("\nUsage:\n")[0].splitlines()[-LOG_TAIL_LINES:]
            if any(REMOVED_TEXT in line for line in lines):
                raise LocalMemberRemovedError(member)
            tail = "\n".join(f"  {line[:LOG_LINE_CHARS]}" for line in lines)
            cause = f": it got signal {-code} ({signal.strsignal(-code)})" if code < 0 else ""
            log_end = f". The end of {member.log_path}:\n{tail}" if tail else ""
            raise LocalClusterError(f"{member.name} did not start{cause}{log_end}")
        log = member.log_path.read_bytes()[self.log_start :]
        return READY_LINE in log or (member.program != KVORUM and SERVING_LINE in log)


def wait_ready(
    starting: Sequence[Starting], timeout_s: float, check: Callable[[], None] | None = None
) -> None:
    """Wait until all members are ready. `check` is called meanwhile, and may raise.

    Raises:
        NotReadyError: the timeout expired.
        LocalClusterError: a process has exited.
    """
    deadline = time.monotonic() + timeout_s
    waiting = list(starting)
    while waiting := [item for item in waiting if not item.is_ready()]:
        if time.monotonic() > deadline:
            names = ", ".join(item.member.name for item in waiting)
            raise NotReadyError(f"not ready after {timeout_s:g} s: {names}")
        if check is not None:
            check()
        time.sleep(POLL_S)
