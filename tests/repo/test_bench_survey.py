"""The survey compares equal work, and says when it could not."""

import json
import subprocess
import sys
from types import SimpleNamespace

import pytest
from bench.arguments import ROOT
from bench.survey.__main__ import is_over, new_parser, select
from bench.survey.cell import Cell

from tests.support.stock import require_stock_36


def measure(work, kind, size=0):
    side = SimpleNamespace(price=3, stock=SimpleNamespace(price=2))
    return Cell("name", "about", work, kind, 2, size).measure(side)


def quadratic(side, size):
    side.cost_s += side.price * size**2
    return size


def test_cell_has_a_ratio_and_a_growth():
    costs = measure(quadratic, "cpu", size=5)
    assert (costs.ratio, costs.growth, is_over(costs, limit=2)) == (1.5, 100, True)
    assert measure(quadratic, "growth", size=5).ratio is None


@pytest.mark.parametrize(
    ("work", "error"),
    [(lambda side: side.price, "differ: 3 and 2"), (lambda _: b"", "answer is b''")],
)
def test_cell_without_the_same_answer_fails(work, error):
    with pytest.raises(AssertionError, match=error):
        measure(work, "cpu")


@pytest.mark.parametrize(("pattern", "error"), [("absent", "no cell matches"), ("(", "missing )")])
def test_bad_pattern_is_named(pattern, error, capsys):
    with pytest.raises(SystemExit, match="2"):
        select(pattern, new_parser())
    assert error in capsys.readouterr().err


@pytest.mark.extended
def test_chosen_cell_runs_on_both_sides_and_is_held_to_the_limit(tmp_path):
    require_stock_36()
    flags = "--only=^txn/nested$", "--limit=0", f"--json={tmp_path}/result"
    command = [sys.executable, "-m", "bench.survey", *flags]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (1, "over the limit: txn/nested\n")
    (figures,) = json.loads((tmp_path / "result").read_text())["rounds"]
    assert [list(one) for one in figures.values()] == [["txn/nested, ms"]] * 2
