"""Run pytest, and give a few failed tests a second try, one at a time.

python -m tools.retry_failed LIST PYTEST_ARGUMENT...

Some deadlines belong to other people's clients and are missed on a crowded machine. But a second
try also hides races, so each retried test is appended to the file LIST, and the run fails when LIST
has more than MAX_RETRIED. A run that crashed, was interrupted or could not collect is not retried.

The module is also the pytest plugin of both runs.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import pytest

MAX_RETRIED = 5


class Recorder:
    """Writes the outcome of each selected test to the file that `--outcomes` names."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._outcomes: dict[str, str] = {}

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self.pytest_xdist_node_collection_finished([item.nodeid for item in session.items])

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._outcomes = dict.fromkeys(ids, "not run") | self._outcomes

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._outcomes[report.nodeid] = "not collected"

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when not in {"setup", "call", "teardown"}:  # xdist's report of a dead worker
            self._outcomes[report.nodeid] = "crashed"
        elif self._outcomes.get(report.nodeid) == "failed":
            return
        elif not report.passed or report.when == "call":
            self._outcomes[report.nodeid] = report.outcome

    def pytest_sessionfinish(self) -> None:
        self._path.write_text(json.dumps(self._outcomes))


class Selector:
    """Narrows the selection to the tests that `--only` names."""

    def __init__(self, node_ids: list[str], root: Path) -> None:
        self._node_ids = node_ids
        self._files = {root / node_id.partition("::")[0] for node_id in node_ids}

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        return (collection_path.is_file() and collection_path not in self._files) or None

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if item.nodeid in self._node_ids]


def pytest_addoption(parser: Any) -> None:
    parser.addoption("--outcomes", type=Path)
    parser.addoption("--only", action="append")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.option.outcomes))
    if config.option.only:
        config.pluginmanager.register(Selector(config.option.only, config.rootpath))


def run_pytest(arguments: list[str]) -> tuple[int, dict[str, str]]:
    """Return the exit code and the outcomes; there are none if pytest itself died."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "outcomes.json")
        command = [sys.executable, "-m", "pytest", "-p", "tools.retry_failed", f"--outcomes={path}"]
        code = subprocess.run([*command, *arguments], check=False).returncode
        return code, json.loads(path.read_text()) if path.exists() else {}


def main(retried_list: Path, arguments: list[str]) -> str | None:
    """Return why the run has failed, or None."""
    code, outcomes = run_pytest(arguments)
    for node_id, outcome in outcomes.items():
        if outcome not in {"passed", "failed", "skipped"}:
            return f"No second try: {node_id}: {outcome}"
    failed = sorted(node_id for node_id, outcome in outcomes.items() if outcome == "failed")
    if code == pytest.ExitCode.OK and outcomes and not failed:
        return None
    if code != pytest.ExitCode.TESTS_FAILED or not failed:
        return f"No second try: pytest ended abnormally (exit code {code})"
    with retried_list.open("a") as file:
        file.writelines(f"{node_id}\n" for node_id in failed)
    retried = retried_list.read_text().splitlines()
    print("\nTests that failed on the first try:", *retried, sep="\n  ", flush=True)
    if len(retried) > MAX_RETRIED:
        return f"No second try: {len(retried)} tests failed, and the limit is {MAX_RETRIED}"
    code, outcomes = run_pytest([*arguments, "-n0", *(f"--only={node_id}" for node_id in failed)])
    if code != pytest.ExitCode.OK or any(outcomes.get(node_id) != "passed" for node_id in failed):
        return "The second try failed too"
    return None


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2:]) if len(sys.argv) > 1 else __doc__)
