"""Ctrl-C ends a command by the signal, however early it comes, and says nothing."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.programs import run_python
from tests.support.servers import free_port, server_environment

COMMANDS = {
    "etcdctl": ("--endpoints=127.0.0.1:1", "get", "k"),
    "etcdutl": ("snapshot", "status", "/nosuch"),
    "kvorum": ("version",),
    "etcd": ("--data-dir={}", "--listen-peer-urls=http://127.0.0.1:{}"),
}


@pytest.mark.parametrize("program", COMMANDS)
def test_interrupt_during_startup_leaves_no_traceback(program: str, tmp_path: Path) -> None:
    words = [
        word.format(tmp_path / "data" if "dir" in word else free_port())
        for word in COMMANDS[program]
    ]
    with subprocess.Popen(
        # Python tells of each module on standard error as soon as it has been imported.
        [sys.executable, "-X", "importtime", "-m", f"kvorum.cli.{program}", *words],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        env=server_environment(),
        text=True,
    ) as process:
        for line in process.stderr:
            if line.split("|")[-1].strip() == "kvorum.cli":
                break  # nearly all imports are still to come
        process.send_signal(signal.SIGINT)
        rest = process.stderr.read()
    assert process.returncode == -signal.SIGINT
    assert all(line.startswith("import time:") for line in rest.splitlines()), rest


@pytest.mark.parametrize(
    ("name", "is_lost"),
    [("/usr/bin/etcdctl", "True"), ("/usr/bin/pytest", "False")],
)
def test_sigint_handler_is_reset_only_in_our_commands(name: str, is_lost: str) -> None:
    code = (
        f"import signal, sys; sys.argv[0] = {name!r}; import kvorum.cli;"
        " print(signal.getsignal(signal.SIGINT) is signal.SIG_DFL)"
    )
    done = run_python("-c", code, check=True)
    assert done.stdout == f"{is_lost}\n"


INTERRUPTED = """
import asyncio, os, signal, sys, time
from kvorum.cli.shared.interrupts import cleanup_on_signal

def interrupt_before(handle, run=asyncio.Handle._run):
    if getattr(handle._callback, "__self__", None) is tasks[0]:
        asyncio.Handle._run = run
        signal.raise_signal(signal.SIGINT)
    run(handle)

async def main():
    try:
        if sys.argv[1] == "blocking call":
            signal.raise_signal(signal.SIGINT)
            time.sleep(1000)
        if sys.argv[1] == "callback":  # of most errors there asyncio only tells its log
            asyncio.get_running_loop().call_soon(os.kill, os.getpid(), signal.SIGINT)
            await asyncio.Event().wait()
        tasks.append(asyncio.current_task())
        asyncio.Handle._run = interrupt_before
        await asyncio.sleep(0)
        await asyncio.Event().wait()
    finally:
        print("cleaned up", flush=True)

tasks = []
with cleanup_on_signal():
    asyncio.run(main())
"""


@pytest.mark.parametrize("place", ["wake-up of a task", "blocking call", "callback"])
def test_interrupt_anywhere_in_an_event_loop_cleans_up_and_ends(place: str) -> None:
    words = [sys.executable, "-c", INTERRUPTED, place]
    done = subprocess.run(words, capture_output=True, text=True, timeout=30, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (-signal.SIGINT, "cleaned up\n", "")
