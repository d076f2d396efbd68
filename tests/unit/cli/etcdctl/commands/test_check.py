"""`etcdctl check`: its judgement, and a run of it; the bar that it draws."""

import json
import re
import subprocess
import sys
from collections import Counter
from itertools import pairwise

import pytest

from kvorum.cli.etcdctl.commands import check
from kvorum.cli.etcdctl.commands.check_load import Bar, Results
from tests.support.programs import run_program
from tests.support.servers import start_server

LOAD = check.Load(100, 5)


def judged(capfd: pytest.CaptureFixture[str], results: Results) -> tuple[bool, str]:
    passed = check._report_verdict(LOAD, results)
    return passed, capfd.readouterr().out


def test_check_perf_passes_fast_cluster(capfd: pytest.CaptureFixture[str]) -> None:
    results = Results(seconds=10.0, latencies_s=[0.002] * 990 + [0.004])
    assert judged(capfd, results) == (
        True,
        "PASS: Throughput is 100 writes/s\n"
        "PASS: Slowest request took 0.004000s\n"
        "PASS: Stddev is 0.000064s\n"
        "PASS\n",
    )


def test_check_perf_fails_slow_cluster(capfd: pytest.CaptureFixture[str]) -> None:
    results = Results(seconds=10.0, latencies_s=[0.1, 0.9])
    assert judged(capfd, results) == (
        False,
        "FAIL: Throughput too low: 1 writes/s\n"
        "Slowest request took too long: 0.900000s\n"
        "Stddev too high: 0.400000s\n"
        "FAIL\n",
    )


def test_errors_are_counted(capfd: pytest.CaptureFixture[str]) -> None:
    results = Results(seconds=1.0, latencies_s=[0.01] * 99, errors=Counter({"no leader": 3}))
    passed, reported = judged(capfd, results)
    assert not passed
    assert reported.startswith("FAIL: too many errors\nFAIL: ERROR(no leader) -> 3\n")
    assert reported.endswith("\nFAIL\n")


def test_rate_limiter_spaces_requests_evenly() -> None:
    paced = check._paced(1000)
    moments = [next(paced) for _ in range(100)]
    assert all(abs(after - before - 0.001) < 1e-6 for before, after in pairwise(moments))


def test_progress_bar_matches_stock(capfd: pytest.CaptureFixture[str]) -> None:
    bar = Bar(60)
    bar.finish()
    drawn = capfd.readouterr().out
    assert drawn.startswith("\r 0 / 60    0.00%\r 60 / 60  100.00% ")
    assert drawn.endswith("s\n")


@pytest.mark.extended
def test_datascale_reports_memory_and_deletes_its_keys() -> None:
    with start_server() as server:
        ctl = [sys.executable, "-m", "kvorum.cli.etcdctl", f"--endpoints={server.target}"]

        def run(*words: str) -> subprocess.CompletedProcess[str]:
            return run_program(*ctl, *words)

        done = run("check", "datascale", "--auto-compact", "--auto-defrag")
        assert done.returncode == 0, done.stderr
        assert done.stdout.startswith(
            "Start data scale check for work load [10000 key-value pairs, 1024 bytes per "
            "key-value, 50 concurrent clients].\n"
        )
        assert re.search(r"PASS: Approximate system memory used : -?\d+\.\d\d MB\.\n$", done.stdout)
        assert f'Defragmented "{server.target}"\n' in done.stdout
        left = json.loads(run("get", "", "--prefix", "-w", "json").stdout)
        assert "count" not in left
