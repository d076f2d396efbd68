"""What the README shows works, and the files that it names are there."""

import re
from pathlib import Path

import pytest

from tests.support.cases import for_each
from tests.support.programs import run_python

ROOT = Path(__file__).parents[2]
GUIDES = [ROOT / "CONTRIBUTING.md", ROOT / "tests" / "README.md"]
PAGES = [ROOT / "README.md", *GUIDES, *sorted((ROOT / "docs").rglob("*.md"))]
INTERNALS = sorted((ROOT / "docs" / "internals").glob("*.md"))


@pytest.mark.slow
def test_the_programs_of_the_readme_and_the_embedding_page_run(tmp_path: Path) -> None:
    text = "".join((ROOT / page).read_text() for page in ("README.md", "docs/program/embedding.md"))
    test, embedding = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    assert output_of(embedding, tmp_path) == "hello\n"
    (tmp_path / "test_readme.py").write_text(test)
    done = run_python("-m", "pytest", "--basetemp=tmp", "test_readme.py", cwd=tmp_path)
    assert "1 passed" in done.stdout, done.stdout


def output_of(program: str, tmp_path: Path) -> str:
    done = run_python("-W", "error", "-c", program, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    return done.stdout


@for_each("page", [*GUIDES, *INTERNALS])
def test_files_that_are_named_are_there(page: Path) -> None:
    """Pages for developers name files by their path in the repository, or below `src/kvorum`."""
    named = set(re.findall(r"`((?:[a-z0-9_]+/)+[a-z0-9_]+\.(?:py|proto))`", page.read_text()))
    places = (ROOT, ROOT / "src" / "kvorum")
    assert not [one for one in sorted(named) if not any((at / one).exists() for at in places)]


@for_each("page", PAGES)
def test_no_command_clashes_with_the_variable_that_make_up_has_set(page: Path) -> None:
    text = page.read_text().replace("\\\n", " ")
    assert not re.findall(r"\betcdctl\b[^\n`]* --endpoints\b.*", text)


@for_each("page", PAGES)
def test_links_lead_somewhere(page: Path) -> None:
    targets = re.findall(r"\]\(([^)#]+)\)", page.read_text())
    missing = [target for target in targets if not (page.parent / target).exists()]
    assert not missing
