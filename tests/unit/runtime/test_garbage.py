"""A reference cycle of few objects and many bytes is freed, in every long-running program."""

import gc
import platform
import subprocess
import sys
import weakref
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.runtime import garbage
from tests.support.cycles import collector_off
from tests.support.servers import free_port, server_environment
from tests.support.waiting import TIMEOUT_S, wait_until

LEAKING = """
import gc, os, runpy, socket, sys, threading, time, weakref

class Cycle:
    pass

def leak(port):
    while socket.socket().connect_ex(("127.0.0.1", port)):
        time.sleep(0.05)
    while True:
        cycle = Cycle()
        cycle.me, frozen = cycle, gc.get_freeze_count()
        weakref.finalize(cycle, os._exit, 42).atexit = False
        gc.collect()  # into the oldest generation
        cycle.data = b"x" * (100 << 20)
        del cycle
        while gc.get_freeze_count() <= frozen:  # else the start was not over yet
            time.sleep(0.1)

threading.Thread(target=leak, args=(int(sys.argv.pop(1)),), daemon=True).start()
runpy.run_module(sys.argv.pop(1), run_name="__main__")
"""
FREEING = """
import os, sys, threading
from kvorum.runtime import garbage

def work():
    for _ in range(2):  # the first block raises the threshold
        block = b"x" * size
        del block

size, statm = 8 << 20, os.open("/proc/self/statm", os.O_RDONLY)
garbage.trim_heap()
if sys.argv[1:]:
    garbage.unmap_large_blocks()
before = garbage._anonymous_bytes(statm)
thread = threading.Thread(target=work)
thread.start()
thread.join()
garbage.trim_heap()
print(round((garbage._anonymous_bytes(statm) - before) / size))
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="it is about glibc's arenas")
def test_large_block_of_a_thread_stays_resident_unless_it_is_unmapped() -> None:
    def count_resident(*words: str) -> int:
        command = [sys.executable, "-c", FREEING, *words]
        return int(subprocess.check_output(command, env=server_environment(), timeout=TIMEOUT_S))

    assert (count_resident(), count_resident("unmap")) == (1, 0)


class Cycle:
    def __init__(self) -> None:
        self.me, self.data = self, b""


def old_garbage() -> weakref.ref[Cycle]:
    cycle = Cycle()
    gc.collect()
    return weakref.ref(cycle)


@pytest.mark.parametrize("trigger", ["growth", "time"])
def test_old_cycle_is_collected(trigger: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage, "MIN_INTERVAL_S", 0 if trigger == "time" else 2 * TIMEOUT_S)
    monkeypatch.setattr(garbage, "GROWTH_FACTOR", 1.01 if trigger == "growth" else 1000)
    garbage.trim_heap()  # memory that earlier tests have freed would hide the growth
    with collector_off(), garbage.collecting_garbage():
        reference = old_garbage()
        reference().data = b"x" * (64 << 20)
        gc.enable()
        wait_until(lambda: reference() is None)


@pytest.mark.parametrize(("pause_s", "count"), [(0.001, 10), (0.02, 5), (0.3, 1)])
def test_longer_collections_are_rarer(
    pause_s: float, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    polls, pauses = [], []
    collector = SimpleNamespace(isenabled=lambda: True, collect=lambda: pauses.append(pause_s))
    monkeypatch.setattr(garbage, "gc", collector)
    monkeypatch.setattr(garbage, "monotonic", lambda: 11 * len(polls))
    monkeypatch.setattr(garbage, "thread_time", lambda: sum(pauses))
    polls_count = 10 if count > 1 else 1000
    stopped = SimpleNamespace(wait=lambda wait_s: polls.append(wait_s) or len(polls) > polls_count)
    with open("/proc/self/statm", "rb") as statm:
        garbage._run(stopped, statm.fileno(), 1 << 40)
    assert len(pauses) == count


@pytest.mark.extended
@pytest.mark.parametrize(
    "line",
    [
        "etcd --listen-client-urls=http://{own} --advertise-client-urls=http://{own}"
        " --listen-peer-urls=http://{other}",
        "etcd grpc-proxy start --listen-addr={own} --endpoints={other}",
        "etcd gateway start --listen-addr={own} --endpoints={other}",
        "kvorum backup --listen-status-url=http://{own} --endpoints={other} --store=.",
    ],
    ids=["member", "grpc-proxy", "gateway", "backup"],
)
def test_program_collects_old_cycle(line: str, tmp_path: Path) -> None:
    port = free_port()
    words = f"kvorum.cli.{line}".format(own=f"127.0.0.1:{port}", other=f"127.0.0.1:{free_port()}")
    command = [sys.executable, "-c", LEAKING, str(port), *words.split()]
    process = subprocess.run(
        command, cwd=tmp_path, env=server_environment(), timeout=TIMEOUT_S, check=False
    )
    assert process.returncode == 42
