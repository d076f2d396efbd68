"""The references of the commands and the metrics are what tools/gen_references.py generates."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.programs import run_program

ROOT = Path(__file__).parents[2]
TOOL = "tools/gen_references.py"
PAGES = ("docs/reference/commands.md", "docs/reference/metrics.md")


def check(root: Path) -> subprocess.CompletedProcess[str]:
    return run_program(
        sys.executable,
        str(root / TOOL),
        "--check",
        env={"COLUMNS": "60"},  # the pages must not depend on the terminal
    )


def test_reference_pages_are_up_to_date() -> None:
    done = check(ROOT)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_check_reports_outdated_page_and_leaves_it(tmp_path: Path) -> None:
    page = PAGES[-1]
    for name in (TOOL, *PAGES):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / page).write_text("outdated\n")
    done = check(tmp_path)
    assert done.returncode == 1
    assert f"{page} is not up to date" in done.stderr
    assert (tmp_path / page).read_text() == "outdated\n"
