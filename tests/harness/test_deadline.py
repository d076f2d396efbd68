"""`deadline.py`, on small test files in processes of their own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PRELUDE = """
import asyncio, signal, threading, pytest, tests.support.deadline

def forever():
    threading.Event().wait()

async def stuck():
    await asyncio.Event().wait()

@pytest.fixture
def hangs_in_teardown():
    yield
    forever()
"""
HANGS = {
    "teardown too": (
        "def test_x(hangs_in_teardown): forever()",
        "1 failed, 1 passed, 1 error",
    ),
    "a task": ("def test_x(): asyncio.run(stuck())", " in stuck\n"),
    "a swallowed alarm": (
        "def test_x():\n  for _ in 'ab':\n    try: forever()\n    except BaseException: pass",
        "1 failed, 1 passed",
    ),
}


def run(folder: Path, source: str) -> subprocess.CompletedProcess[str]:
    (folder / "pytest.ini").touch()
    (folder / "test_one.py").write_text(f"{PRELUDE}\n{source}\ndef test_next(): assert True\n")
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST_")}
    root = Path(__file__).parents[2]
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-ptests.support.deadline", "--deadline=1"],
        cwd=folder,
        env=inherited | {"PYTHONPATH": str(root), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.parametrize("hang", HANGS)
def test_hanging_test_fails_and_the_next_runs(tmp_path: Path, hang: str) -> None:
    source, expected = HANGS[hang]
    done = run(tmp_path, source)
    assert done.returncode == 1
    assert "no result after 1 s" in done.stdout
    assert expected in done.stdout


def test_hang_that_takes_no_signal_ends_the_process(tmp_path: Path) -> None:
    block = "signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])"
    done = run(
        tmp_path, f"tests.support.deadline.EXIT_AFTER_S = 0.5\ndef test_x(): {block}; forever()"
    )
    assert done.returncode == 1
    assert "in test_x\n" in done.stderr
