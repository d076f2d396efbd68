"""The plugins in `leaks.py` and `costs.py`."""

import re
from pathlib import Path

import pytest

pytest_plugins = ["pytester"]

TESTS = """
import asyncio, gc, socket, subprocess, pytest
kept = []

@pytest.fixture
def leaky(): return socket.socket()

def test_closed(): socket.socket().close()
def test_file(): open(__file__)
def test_pipe(): subprocess.Popen("true", stdout=subprocess.PIPE).wait()
def test_fixture(leaky): pass
def test_old_cycle():
    cycle = [socket.socket()]
    cycle.append(cycle)
    gc.collect()
def test_keeps(): kept.extend([socket.socket(), open(__file__)])
def test_drops_what_another_opened(): kept.clear()
async def forgetful(): assert asyncio.sleep(0, False)
def test_forgotten_await(): asyncio.run(forgetful())
"""


@pytest.mark.slow
def test_dropped_socket_file_or_coroutine_fails_only_its_own_test(pytester, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    pytester.makepyfile(TESTS)
    plugins = "--disable-plugin-autoload", "-ptests.support.leaks", "-ptests.support.costs"
    output = str(pytester.runpytest_subprocess(*plugins, "-Werror", "--costs=2").stdout)
    blamed = re.findall(r"ERROR at teardown of test_(\w+)", output)
    assert blamed == ["file", "pipe", "fixture", "old_cycle", "forgotten_await"]
    assert len(re.findall(r"\d\.\d\d +\d+\.\d\d  \S+::test_", output)) == 2
