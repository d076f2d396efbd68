"""A benchmark measures the server that it names, or refuses to start."""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys

import pytest
from bench import arguments, production


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["--fsync-ms=-5"], "-5 is not between"),
        (["--round-trip-ms=nan"], "nan is not between"),
        (["--rounds=0"], "0 is not between"),
        (["--json=/no/such/file"], "not a file in an existing directory"),
        (["mine=/no/such"], "/no/such is not an executable file"),
        (["mine='etcd"], "No closing quotation"),
        (["mine= "], "needs a command"),
    ],
)
def test_bad_argument_is_named(words, error, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["production", *words])
    with pytest.raises(SystemExit, match="2"):
        production.main()
    assert error in capsys.readouterr().err


def test_missing_compiled_build_is_not_replaced_by_pure_python(tmp_path, monkeypatch, capsys):
    command = arguments.SERVERS["compiled"].replace(str(arguments.ROOT), str(tmp_path))
    monkeypatch.setattr(arguments, "ROOT", tmp_path)
    with pytest.raises(SystemExit):
        arguments.commands_of([f"compiled={command}"], argparse.ArgumentParser())
    assert "run `make build/compiled`" in capsys.readouterr().err


def test_sigterm_runs_the_cleanup():
    program = """
import signal
from bench.arguments import run
def main():
    try:
        signal.raise_signal(signal.SIGTERM)
    finally:
        print("cleaned up")
run(main)
"""
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, cwd=arguments.ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (128 + signal.SIGTERM, "cleaned up\n", "")
