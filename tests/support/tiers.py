"""A pytest plugin that puts each test into exactly one tier; `--tier` selects tiers.

| tier | run by | needs |
| --- | --- | --- |
| fast | `make test` | Python and the `dev` extra |
| integration | `.ci/run` | stock 3.5 and 3.6, Kubernetes, Debian packages, git history, root |
| extended | `make test-all` | every stock version, third-party clients, a browser |
| soak | `make soak` | time |
| node | `make test-node` | root, qemu, time |

A test is in the highest tier that its directory, its marks or its parameters call for. Whoever
selects a tier has installed what it needs, so a skip is a failure then, unless `ALLOWED_SKIPS`
covers it. Without `--tier`, the first three tiers run, and may be skipped.

A tier says what a test needs. The mark `slow` says what it costs: such a test of the fast tier is
left out of `make test`, and runs beside the integration tier.
"""

import re
from collections import Counter
from collections.abc import Generator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

TIERS = ("fast", "integration", "extended", "soak", "node")
TESTS = Path(__file__).parents[1]
INTEGRATION_DIRECTORIES = tuple(
    TESTS / name
    for name in (
        "chart",
        "compat",
        "console",
        "interop",
        "kubernetes",
        "network",
        "realistic",
        "robustness",
        "runbook",
    )
)
_WITHOUT_FAST_TESTS = {*INTEGRATION_DIRECTORIES, TESTS / "node"}
STOCK_TIERS = {
    "3.2": "extended",
    "3.3": "extended",
    "3.4": "extended",
    "3.5": "integration",
    "3.5.1": "integration",
    "3.6": "integration",
    "3.7": "extended",
}
"""The lowest tier that has each stock version."""
PARAMETER_TIERS = STOCK_TIERS | {"3.5": "extended", "3.5.1": "extended"}
"""The tier of a case that names one in its parameters."""

ALLOWED_SKIPS: dict[str, str] = {
    "this machine gives root no network namespaces with TUN devices": (
        "containers without CAP_SYS_ADMIN or /dev/net/tun; faults by proxy are tested everywhere"
    ),
    "this machine lets root mount nothing": (
        "containers without CAP_SYS_ADMIN; a file size limit is tested everywhere"
    ),
    "this machine cannot delay fsyncs with seccomp": (
        "Linux before 5.19, sandboxes, other processors than x86-64 and arm64"
    ),
    "no Raft scenario scripts": "they are not part of the repository",
}
"""The start of a skip reason that no installation can remove → where it applies."""

_running: list[pytest.Item] = []


@cache
def _is_in_integration_directory(path: Path) -> bool:
    return any(map(path.is_relative_to, INTEGRATION_DIRECTORIES))


def tier_of(item: pytest.Item) -> str:
    tiers = ["fast", *(mark.name for mark in item.iter_markers() if mark.name in TIERS)]
    if _is_in_integration_directory(item.path):
        tiers.append("integration")
    for value in item.callspec.params.values() if hasattr(item, "callspec") else ():
        for kind in value if isinstance(value, tuple | list) else [value]:
            if isinstance(kind, str) and (stock := re.fullmatch(r"stock(3\.[\d.]+)", kind)):
                tiers.append(PARAMETER_TIERS[stock[1]])
    return max(tiers, key=TIERS.index)


def require_tier(tier: str, dependency: str) -> None:
    """Fail a test of a lower tier, even on a machine that happens to have `dependency`."""
    for item in _running:
        if TIERS.index(tier_of(item)) < TIERS.index(tier):
            pytest.fail(f"this test needs {dependency}: mark it `{tier}`", pytrace=False)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=TIERS, help="run this tier; repeatable")


def pytest_configure(config: pytest.Config) -> None:
    for tier in TIERS:
        config.addinivalue_line(
            "markers", f"{tier}: at least in this tier (tests/support/tiers.py)"
        )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if config.getoption("tier") == ["fast"] and collection_path in _WITHOUT_FAST_TESTS:
        return True
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Let `-m` select by tier too."""
    item.add_marker(tier_of(item))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tiers = config.getoption("tier") or TIERS[:3]
    selected, others = [], []
    for item in items:
        (selected if tier_of(item) in tiers else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, Any, Any]:
    _running.append(item)
    try:
        return (yield)
    finally:
        _running.pop()


def _skip_reason(report: Any) -> str:
    reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
    return str(reason).removeprefix("Skipped: ")


def _fail_if_skipped(report: Any, config: pytest.Config) -> Any:
    if config.getoption("tier") and report.skipped and not hasattr(report, "wasxfail"):
        reason = _skip_reason(report)
        if not reason.startswith(tuple(ALLOWED_SKIPS)):
            report.outcome = "failed"
            report.longrepr = f"{report.nodeid} was skipped, which --tier forbids: {reason}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    return _fail_if_skipped((yield), item.config)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, Any, Any]:
    return _fail_if_skipped((yield), collector.config)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    reasons = Counter(map(_skip_reason, terminalreporter.stats.get("skipped", [])))
    if reasons:
        terminalreporter.section("skipped, and why")
    for reason, count in reasons.most_common():
        terminalreporter.line(f"{count:5} {reason}")
