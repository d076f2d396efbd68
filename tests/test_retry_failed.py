"""CI's second try, on small test files in processes of their own."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PRELUDE = """
import os, pathlib, pytest

def is_first(name):
    with open(name, "a") as file:
        return file.write("x") == file.tell()

def test_passes():
    assert is_first("passes")
"""
FLAKY = """
@pytest.mark.parametrize("name", {names})
def test_flaky(name):
    assert not is_first(name)
"""
ONE_FLAKY = FLAKY.format(names=["a b"])
ON_FIRST_TRY = ONE_FLAKY + "def test_last():\n    if is_first('last'): {}\n"


def run(folder: Path, source: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    (folder / "pytest.ini").touch()
    (folder / "test_one.py").write_text(PRELUDE + source)
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("PYTEST_")}
    return subprocess.run(
        [sys.executable, "-m", "tools.retry_failed", "retried", "-pxdist.plugin", *arguments],
        cwd=folder,
        env=inherited | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def test_retry_without_failures_lists_nothing(tmp_path: Path) -> None:
    assert run(tmp_path, "").returncode == 0
    assert not (tmp_path / "retried").exists()


def test_retry_runs_only_the_failed_test_and_lists_it(tmp_path: Path) -> None:
    done = run(tmp_path, ONE_FLAKY, "-n1", "--dist=loadfile")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "first try:\n  test_one.py::test_flaky[a b]\n" in done.stdout
    assert (tmp_path / "passes").read_text() == "x"


def test_retry_keeps_the_arguments_of_the_first_run(tmp_path: Path) -> None:
    source = ONE_FLAKY + "    assert pytestconfig.option.markexpr == 'not pure'\n"
    source = source.replace("flaky(name)", "flaky(name, pytestconfig)")
    assert run(tmp_path, source, "-m", "not pure").returncode == 0


def test_retry_allows_five_tests_over_all_runs(tmp_path: Path) -> None:
    assert run(tmp_path, FLAKY.format(names=list("abcde"))).returncode == 0
    done = run(tmp_path, ONE_FLAKY, "-k", "flaky")
    assert done.returncode == 1
    assert "6 tests failed, and the limit is 5" in done.stderr


@pytest.mark.parametrize("second", ["assert False", "pytest.skip()"])
def test_retry_that_does_not_pass_fails(tmp_path: Path, second: str) -> None:
    done = run(tmp_path, f"{ONE_FLAKY}    {second}\n")
    assert (done.returncode, done.stderr) == (1, "The second try failed too\n")


@pytest.mark.parametrize(
    ("source", "arguments"),
    [
        pytest.param(ON_FIRST_TRY.format("os._exit(1)"), [], id="crash"),
        pytest.param(ON_FIRST_TRY.format("os._exit(0)"), [], id="silent exit"),
        pytest.param(ON_FIRST_TRY.format("os._exit(1)"), ["-n1"], id="crash of a worker"),
        pytest.param(ON_FIRST_TRY.format("raise KeyboardInterrupt"), [], id="interrupt"),
        pytest.param(ON_FIRST_TRY.format("pass"), ["-x"], id="early stop"),
    ],
)
def test_retry_is_refused_after_an_incomplete_run(
    tmp_path: Path, source: str, arguments: list[str]
) -> None:
    done = run(tmp_path, source, *arguments)
    assert done.returncode == 1
    assert "No second try" in done.stderr


@pytest.mark.parametrize("argument", ["-n1", "--continue-on-collection-errors"])
def test_retry_is_refused_after_a_collection_error(tmp_path: Path, argument: str) -> None:
    (tmp_path / "test_two.py").write_text("import no_such_module\n")
    done = run(tmp_path, ONE_FLAKY, argument)
    assert (done.returncode, done.stderr) == (1, "No second try: test_two.py: not collected\n")
