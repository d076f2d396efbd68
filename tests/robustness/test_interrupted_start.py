"""`kvorum local-cluster` exits and leaves no member behind, whichever line SIGTERM interrupts."""

import random
import subprocess
import sys

import pytest

from kvorum.ops.local.cluster import LocalCluster
from tests.support.seeds import seeds
from tests.support.servers import free_port, processes_with

DRIVER = """
import signal, sys
from kvorum.cli.kvorum.program import run

function, lines = sys.argv[1], int(sys.argv[2])

def trace(frame, event, _):
    global lines
    name = frame.f_code.co_qualname
    lines -= name == function and event == "line"
    if lines == 0 or name == "LocalCluster.forget_ended":
        sys.settrace(None)
        signal.raise_signal(signal.SIGTERM)
    return trace if name == function else None

sys.settrace(trace)
sys.exit(run(["local-cluster", *sys.argv[3:]]))
"""
LINES = {"Popen._internal_poll": 8, "Popen.__init__": 80, "LocalMember.start": 16}
"""About how many lines each function executes."""
KNOWN = [("Popen._internal_poll", 3), ("LocalMember.start", 13)]
"""With the lock of `Popen` just acquired; between the spawn and the pid file."""


def interrupt(folder, function, line):
    flags = [f"--dir={folder}", f"--client-ports={free_port()}", f"--peer-ports={free_port()}"]
    command = [sys.executable, "-c", DRIVER, function, str(line), "--size=1", *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, ""), (function, line)
    assert done.stdout.endswith("Stopped.\n")
    assert processes_with(str(folder)) == [], (function, line)
    assert LocalCluster.opened(folder).running() == []


def test_sigterm_at_the_lines_that_hold_a_resource(tmp_path):
    for function, line in KNOWN:
        interrupt(tmp_path / function, function, line)


@pytest.mark.extended
def test_sigterm_at_random_lines(tmp_path):
    for seed in seeds(2):
        chance = random.Random(seed)
        function = chance.choice(list(LINES))
        interrupt(tmp_path / str(seed), function, chance.randint(1, LINES[function]))
