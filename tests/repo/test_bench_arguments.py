"""A benchmark measures the server that it names, or refuses to start."""

import argparse
import signal
import subprocess
import sys

import pytest
from bench import arguments, production, run
from bench.crowd.__main__ import conditions, new_parser, rows_of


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


def test_out_and_no_write_choose_the_result_file(tmp_path):
    assert run.parse([f"--out={tmp_path}/new"]).json.parent.samefile(tmp_path / "new")
    assert run.parse([f"--out={tmp_path}", "--no-write"]).json is None


def test_crowd_refuses_an_unknown_row(capsys):
    with pytest.raises(SystemExit, match="2"):
        new_parser().parse_args(["--rows=lock,reboot"])
    assert "'reboot' is not one of" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "unlimited"), [([], 5), (["--cpu-limit=0"], 8), (["--cpu-limit=0.4"], 0)]
)
def test_crowd_states_its_conditions(words, unlimited):
    text = "\n".join(conditions(new_parser().parse_args(["--agents=5000", *words])))
    assert "5,000 agents" in text
    assert (text.count("TTL"), text.count("CPU limit: none")) == (8, unlimited)


@pytest.mark.parametrize(
    ("words", "count"),
    [
        ([], 0),
        (["--rows=healthy"], 25),
        (["--rows=healthy", "--cells=lists"], 5),
        (["--rows=healthy", "--cells=link,lists,none"], 2),
    ],
)
def test_healthy_row_runs_only_the_named_cells(words, count):
    rows = rows_of(new_parser().parse_args(words))
    assert sum(name.startswith("healthy") for name in rows) == count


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
