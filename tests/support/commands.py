"""The commands of the operators' documents, run as real processes."""

import contextlib
import itertools
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from tests.support.programs import run_program, start_program
from tests.support.servers import http_request, is_healthy, server_command, server_environment
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

DEADLINE_S = 60.0
LOG_TAIL_CHARS = 4000
DOCS = Path(__file__).parents[2] / "docs"

OURS = (sys.executable, "-m", "kvorum.cli.etcdctl")

CLIENTS = ("kvorum", "stock3.5", "stock3.4")
"""Kinds of etcdctl. As a test's parameter, each selects its own tier."""

_address_count = itertools.count()


def etcdctl_command(kind: str) -> tuple[str, ...]:
    """Return the command that runs the etcdctl of `kind`."""
    return OURS if kind == "kvorum" else (str(require_stock(kind.removeprefix("stock")).etcdctl),)


def etcdctl(
    *arguments: str,
    client: str = "kvorum",
    stdin: bytes = b"",
    env: Mapping[str, str] | None = None,
) -> subprocess.CompletedProcess[str]:
    """One run of an etcdctl; nothing is said about its exit code."""
    command, variables = etcdctl_command(client), {"ETCDCTL_API": "3", **(env or {})}
    done = run_program(*command, *arguments, input=stdin, env=variables, text=False)
    return subprocess.CompletedProcess(
        done.args, done.returncode, done.stdout.decode(), done.stderr.decode()
    )


def output_of(*arguments: str, client: str = "kvorum", **more: bytes) -> str:
    """The standard output of an etcdctl that must succeed."""
    # The default of 5 s is too short for a snapshot or a defragmentation beside other tests.
    if not any(word.startswith("--command-timeout") for word in arguments):
        more["env"] = {"ETCDCTL_COMMAND_TIMEOUT": "50s", **(more.get("env") or {})}
    done = etcdctl(*arguments, client=client, **more)  # type: ignore[arg-type]
    assert done.returncode == 0, (done.args, done.stdout, done.stderr)
    return done.stdout


def etcdutl_output(*arguments: str | Path) -> str:
    """The standard output of our etcdutl, which must succeed."""
    command = [sys.executable, "-m", "kvorum.cli.etcdutl", *arguments]
    return subprocess.check_output(command, env=server_environment(), text=True, timeout=DEADLINE_S)


def own_address() -> str:
    """An address of this machine's loopback that no other program uses: all its ports are free."""
    high, low = divmod(os.getpid() % (254 * 256), 256)
    return f"127.{1 + high}.{low}.{10 + next(_address_count) % 240}"


def get(address: str, path: str, port: int = 2379) -> tuple[int, str]:
    """Status and body of a plain HTTP request."""
    response = http_request(f"{address}:{port}", path)
    return response.status, response.text


def is_well(address: str, port: int = 2379) -> bool:
    return is_healthy(port, host=address, timeout_s=DEADLINE_S)


def shell_blocks(page: str, heading: str = "") -> list[str]:
    """Return the `sh` blocks of a page in docs/, or of one section without its subsections."""
    text = (DOCS / page).read_text()
    if heading:
        text = re.split(r"\n#+ ", text.partition(f"# {heading}\n")[2])[0]
    blocks = re.findall(r"```sh\n(.*?)```", text, re.DOTALL)
    assert blocks, (page, heading)
    return blocks


@contextlib.contextmanager
def running_etcd(
    folder: Path,
    flags: Sequence[str],
    *,
    address: str,
    port: int = 2379,
    env: Mapping[str, str] | None = None,
) -> Iterator[subprocess.Popen[bytes]]:
    """`etcd` with exactly these flags, run in `folder`; it is well when the block begins."""
    log_path = folder / "log"
    with start_program(*server_command(), *flags, cwd=folder, log=log_path, env=env) as process:
        wait_until(
            lambda: is_well(address, port) or process.poll() is not None, "the member is well"
        )
        assert process.poll() is None, log_path.read_text()[-LOG_TAIL_CHARS:]
        yield process
        process.terminate()
        process.wait(DEADLINE_S)
