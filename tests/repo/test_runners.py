"""The programs behind `make test-all` and `make stress`."""

import os
import subprocess
import sys
from pathlib import Path

TOOLS = Path(__file__).parents[2] / "tools"


def run(tool, *arguments, **options):
    command = [sys.executable, TOOLS / tool, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


def test_steps_go_on_after_a_failure_and_end_with_it():
    failing = "echo noise; echo FAILED test_x; exit 2"
    done = run("run_steps.py", failing, "true")
    summary = done.stdout.partition("=== summary\n")[2].splitlines()
    assert done.returncode == 1
    assert [line.rpartition(" min ")[2].strip() for line in summary] == [
        f"FAILED  {failing}",
        "FAILED test_x",
        "passed  true",
        "1 of 2 steps failed",
    ]


def test_step_ends_although_an_orphan_holds_its_output():
    reader, writer = os.pipe()
    with open(reader) as stdin, open(writer, "w"):
        assert run("run_steps.py", "exec 3<&0; cat <&3 &", stdin=stdin).returncode == 0


def test_stress_runs_every_round_and_names_the_seeds_that_failed(monkeypatch):
    monkeypatch.setenv("KVORUM_TEST_SEED", "5")
    done = run("stress.py", "3", "1", "sh", "-c", "test $KVORUM_TEST_SEED = 6")
    assert done.returncode == 1
    assert done.stdout.endswith("2 of 3 rounds failed\nSEED=5\nSEED=7\n")


def test_stress_without_rounds_fails():
    assert run("stress.py", "0", "0", "true").returncode == 1


def test_summary_names_a_colored_failure():
    assert " FAILED a::b" in run("run_steps.py", r"printf '\033[31mFAILED\033[0m a::b'").stdout
