"""A pytest plugin: `--costs=N` prints the CPU and wall time of each directory, and of N tests.

A child process counts when it is waited for. So a member that tests share is charged to the last.
"""

import os
import resource
from collections import defaultdict
from collections.abc import Callable, Generator
from typing import Any

import pytest

_CHARGED_S = pytest.StashKey[float]()


def _cpu_s() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--costs", type=int, metavar="N", help="print the N costliest tests")


def pytest_collection_finish(session: pytest.Session) -> None:
    session.stash[_CHARGED_S] = _cpu_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    report = yield
    report.cpu_s = _cpu_s() - item.session.stash[_CHARGED_S]
    item.session.stash[_CHARGED_S] += report.cpu_s
    return report


def _rows(reports: list[Any], name_of: Callable[[Any], str]) -> list[str]:
    cpu_s, wall_s = defaultdict(float), defaultdict(float)
    for report in reports:
        name = name_of(report)
        cpu_s[name] += report.cpu_s
        wall_s[name] += report.duration
    names = sorted(cpu_s, key=cpu_s.get, reverse=True)
    return [f"{cpu_s[name]:8.2f} {wall_s[name]:8.2f}  {name}" for name in names]


def _directory(report: Any) -> str:
    return "/".join(os.path.dirname(report.fspath).split("/")[:3]) + "/"


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if (count := config.getoption("costs")) is None:
        return
    outcomes = terminalreporter.stats.values()
    reports = [report for outcome in outcomes for report in outcome if hasattr(report, "cpu_s")]
    terminalreporter.section("seconds of CPU and wall time")
    for row in (
        f"{_cpu_s():8.2f} {'':8}  the whole run, with collection",
        *_rows(reports, lambda _: "all tests"),
        *_rows(reports, _directory),
        *_rows(reports, lambda report: report.nodeid)[:count],
    ):
        terminalreporter.line(row)
