"""The published figures are those of the result files, and a stated ratio is one."""

import html
import math
from itertools import chain
from random import Random

import pytest
from bench.figures import __main__ as figures
from bench.figures import runs, tables
from bench.figures.runs import ARCHIVE, PREVIOUS, README_RUNS, RESULTS, RUNS, STOCK, read
from bench.ratios import ROUNDS_MIN, median_ratio
from bench.results import Result

from kvorum import __version__

REGENERATE = "run `python -m bench.figures`"
MEASURED = list(filter(runs.is_measured, RUNS))
BENCHMARK = """
import argparse, json, pathlib

parser = argparse.ArgumentParser()
parser.add_argument("--json", type=pathlib.Path)
parser.add_argument("--rounds")
parser.add_argument("--rows")
parser.add_argument("servers", nargs="*")
chosen = parser.parse_args()
names = [server.partition("=")[0] for server in chosen.servers]
rounds = [{name: {"time, s": 9.0 - place} for place, name in enumerate(names)}]
chosen.json.write_text(json.dumps({"releases": dict(zip(names, names)), "rounds": rounds}))
"""


def result_of(figure="time, s", **values):
    rounds = [
        {name: {} if own is None else {figure: own} for name, own in zip(values, one, strict=True)}
        for one in zip(*values.values(), strict=True)
    ]
    return Result({name: name for name in values}, {}, {"timeout": 50}, rounds)


@pytest.mark.parametrize("page", tables.PAGES, ids=lambda page: page.name)
def test_tables_are_those_of_the_result_files(page):
    assert page.read_text() == tables.filled(page), REGENERATE


def test_chart_is_that_of_the_result_files():
    assert tables.headline() in html.unescape(tables.CHART.read_text()), REGENERATE


def test_each_run_has_one_table_and_each_result_file_a_run():
    shown = [name for page in tables.PAGES for _, name, _ in tables.BLOCK.findall(page.read_text())]
    assert sorted(shown) == sorted([*RUNS, *tables.DERIVED])
    assert {path.stem for path in RESULTS.iterdir()} == {*MEASURED}
    assert all(map(tables.shown_figures, MEASURED))


@pytest.mark.parametrize(
    ("model", "shown"),
    [
        ("Intel(R) Xeon(R) Processor @ 2.80GHz", "Intel Xeon @ 2.80GHz"),
        ("Intel(R) Xeon(R) CPU           X5650  @ 2.67GHz", "Intel Xeon X5650 @ 2.67GHz"),
        ("AMD Opteron(tm) Processor 6376", "AMD Opteron 6376"),
    ],
)
def test_cpu_keeps_what_tells_it_from_others(model, shown):
    assert tables.cpu_of(Result({}, {"cpu": f"2 cores of {model}"}, {}, [])).endswith(f"of {shown}")


def test_readme_figures_are_of_the_same_releases():
    first, *others = (read(name).releases for name in README_RUNS)
    assert others == [first] * len(others)


@pytest.mark.parametrize(("count", "rank"), [(6, 1), (8, 1), (9, 2), (12, 3), (15, 4), (100, 40)])
def test_interval_has_the_ranks_of_the_sign_test(count, rank):
    ratio = median_ratio(range(count, 0, -1))
    assert (ratio.low, ratio.high) == (rank, count + 1 - rank)


def test_too_few_rounds_give_no_ratio():
    assert not any(median_ratio([0.5] * count) for count in range(ROUNDS_MIN))


@pytest.mark.parametrize("count", [6, 12])
def test_noise_is_about_equal_in_95_percent_of_runs(count):
    rng = Random(1)
    runs = [
        [rng.paretovariate(1) / rng.paretovariate(1) for _ in range(count)] for _ in range(2000)
    ]
    equal = sum(str(median_ratio(run)).startswith("about equal") for run in runs)
    assert 0.95 <= equal / len(runs) < 0.99


@pytest.mark.parametrize(
    ("stock", "mine", "cells"),
    [
        (10.0, 8.0, "10.0 | 5.00 | 0.50 (0.50 to 0.80)"),
        (10.0, 11.0, "10.0 | 5.00 | about equal (0.50 to 1.10)"),
        (10.0, math.inf, f"10.0 | {'5.00 / ' * 5}over 50"),
        (10.0, None, f"10.0 | {'5.00 / ' * 5}not measured"),
        (math.inf, 40.0, f"{'10.0 / ' * 5}over 50 | 5.00 | below 0.80"),
        (math.inf, 40.1, f"{'10.0 / ' * 5}over 50 | 5.00 | below 0.81"),
    ],
)
def test_one_odd_round_shows_in_the_table(stock, mine, cells, tmp_path):
    result_of(stock=[10.0] * 5 + [stock], mine=[5.0] * 5 + [mine]).write(path := tmp_path / "json")
    assert "Infinity" not in path.read_text()
    assert Result.read(path).table().endswith(f"| time, s | {cells} |")


def test_timeout_of_the_previous_release_hides_no_regression():
    assert tables.regressions(result_of(archive=[40.0] * 6, previous=[math.inf] + [5.0] * 5))


def test_higher_share_of_the_capacity_is_no_regression():
    figure, low, high = "overload: served / capacity, last 20 s", [0.1] * 3, [0.6] * 3
    assert not tables.regressions(result_of(figure, archive=high, previous=low))
    assert tables.regressions(result_of(figure, archive=low, previous=high))


def test_only_stock_and_one_release_are_published():
    for name in MEASURED:
        result = read(name)
        assert {*result.releases} & {STOCK, "stock"}, name
        assert PREVIOUS not in {*result.releases, *chain(*result.rounds)}, name


@pytest.mark.parametrize("has_previous", [False, True])
def test_run_reports_a_regression_without_publishing_the_previous_release(
    has_previous, tmp_path, monkeypatch, capsys
):
    """The benchmark is a stand-in, in which each server is faster than the one before it."""
    (tmp_path / "bench").mkdir()
    (tmp_path / "bench" / "__init__.py").touch()
    (tmp_path / "bench" / "crowd.py").write_text(BENCHMARK)
    monkeypatch.setattr(figures, "ROOT", tmp_path)
    monkeypatch.setattr(figures, "RESULTS", tmp_path)
    monkeypatch.setattr(figures, "UNPUBLISHED", tmp_path / "build")
    monkeypatch.setattr(figures, "busy_cores", lambda: 0)
    programs = {ARCHIVE: "new"} | ({PREVIOUS: "old"} if has_previous else {})
    assert figures.measure_all(["crowd"], programs) == []
    assert ("worse than the previous release: time, s" in capsys.readouterr().out) == has_previous
    published = Result.read(tmp_path / "crowd.json")
    assert [*published.releases] == [STOCK, ARCHIVE]
    assert published.rounds == [{STOCK: {"time, s": 9.0}, ARCHIVE: {"time, s": 8.0}}]


def test_single_round_has_a_ratio_without_an_interval():
    assert result_of(stock=[10.0], mine=[4.0]).table().endswith("| time, s | 10.0 | 4.00 | 0.40 |")
    assert result_of("lost", stock=[10], mine=[4]).table().endswith("| lost | 10 | 4 |")
    assert result_of(stock=[math.inf], mine=[4.0]).table().endswith("| over 50 | 4.00 |")


def test_three_rounds_have_the_median_of_their_ratios():
    result = result_of(stock=[10.0, 20.0, 40.0], mine=[9.0, 2.0, 20.0])
    assert result.table().endswith("| time, s | 20.0 | 9.00 | 0.50 |")


def test_run_of_another_release_or_without_a_result_is_to_be_renewed(tmp_path, monkeypatch):
    monkeypatch.setattr(runs, "RESULTS", tmp_path)
    Result({ARCHIVE: f"Kvorum {__version__}, compiled"}).write(tmp_path / "crowd.json")
    Result({ARCHIVE: "Kvorum 0.1.0, compiled"}).write(tmp_path / "relist.json")
    assert figures.outdated_runs() == [name for name in RUNS if name != "crowd"]


def test_no_median_hides_a_lost_lease():
    table = result_of("lost", stock=[0, 0, 0], mine=[0, 7, 0]).table()
    assert table.endswith("| lost | 0 | 0 / 7 / 0 |")


@pytest.mark.parametrize(
    ("figure", "archive", "previous", "is_reported"),
    [
        ("time, s", [2.0] * 6, 1.0, True),
        ("time, s", [2.0] * 5 + [0.9], 1.0, False),
        ("time, s", [0.5] * 5 + [math.inf], 1.0, True),
        ("time, s", [2.0] * 6, math.inf, False),
        ("requests/s", [2.0] * 6, 1.0, False),
        ("requests/s", [0.5] * 6, 1.0, True),
        ("leases lost", [0] * 5 + [1], 0, True),
    ],
)
def test_figure_that_is_worse_than_before_is_reported(figure, archive, previous, is_reported):
    result = result_of(figure, archive=archive, previous=[previous] * 6)
    assert len(tables.regressions(result)) == is_reported
