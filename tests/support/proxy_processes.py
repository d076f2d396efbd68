"""`etcd gateway` and `etcd grpc-proxy` as processes, ours and stock's."""

import contextlib
import re
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from kvorum.cli.etcd.proxy_commands import run
from kvorum.logs.line_queue import flush_logs
from tests.support.programs import run_merged, run_program, start_program
from tests.support.servers import STOP_DEADLINE_S, free_port, server_command, server_environment
from tests.support.waiting import wait_until

READY = {"gateway": "ready to proxy client requests", "grpc-proxy": "started gRPC proxy"}


class ProxyProcess:
    """A running gateway or gRPC proxy."""

    def __init__(self, process: subprocess.Popen[bytes], port: int, log: Path) -> None:
        self.process, self.port, self._log = process, port, log
        self.target = f"127.0.0.1:{port}"

    def log_text(self) -> str:
        return self._log.read_text()


@contextlib.contextmanager
def start_proxy(
    subcommand: str,
    *flags: str,
    kind: str = "kvorum",
    env: Mapping[str, str] | None = None,
    port: int = 0,
) -> Iterator[ProxyProcess]:
    """Run `etcd <subcommand> start`, and check that it stops without a traceback."""
    port = port or free_port()
    with tempfile.TemporaryDirectory() as folder:
        log = Path(folder, "log")
        command = [*server_command(kind), subcommand, "start", f"--listen-addr=127.0.0.1:{port}"]
        with start_program(*command, *flags, log=log, cwd=folder, env=env) as process:
            proxy = ProxyProcess(process, port, log)
            wait_until(
                lambda: READY[subcommand] in proxy.log_text() or process.poll() is not None,
                "it serves",
            )
            assert process.poll() is None, proxy.log_text()
            yield proxy
            process.terminate()
            process.wait(STOP_DEADLINE_S)
        assert "Traceback" not in proxy.log_text(), proxy.log_text()


def stock_startup_error(subcommand: str, *flags: str) -> tuple[int, str]:
    """Return the exit code and the last plain line of a stock proxy that cannot start.

    Some of these lines go to standard output; all of ours are errors.
    """
    command = [*server_command("stock"), subcommand, "start", *flags]
    done = run_merged(*command, env=server_environment(), timeout=30)
    return done.returncode, _last_line(done.stdout)


def kvorum_startup_error(
    capfd: pytest.CaptureFixture[str], subcommand: str, *flags: str
) -> tuple[int, str]:
    """Like `stock_startup_error`, but in this process, which is ten times faster."""
    code = run([subcommand, "start", *flags])
    flush_logs()
    return code, _last_line(capfd.readouterr().err)


def _last_line(text: str) -> str:
    lines = [line for line in text.splitlines() if line and not line.startswith("{")]
    return lines[-1].removeprefix("Error: ")


def flag_defaults(binary: str, subcommand: str) -> dict[str, str]:
    """The flags that a stock binary lists, and the defaults that its help tells."""
    done = run_program(binary, subcommand, "start", "--help", check=True)
    found = {}
    for line in done.stdout.splitlines():
        row = re.match(r" +(?:-h, )?--(\S+)(.*)", line)
        if row is not None:
            default = re.search(r"\(default ([^()]*)\)$", row[2])
            found[row[1]] = default[1].strip('"') if default else ""
    return found
