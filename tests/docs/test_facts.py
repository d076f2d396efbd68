"""What sources and tests cite from docs/facts/ is there, and each promise has its test."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = ROOT / "docs" / "facts"
FOLDERS = ("src", "tests", "bench", "tools")
SUFFIXES = {".py", ".proto", ".go", ".js", ".c"}

_CITATION = re.compile(r'docs/facts/([\w-]+\.md)((?:,? (?:and )?"[^"]+")*)')
_LINE_BREAK = re.compile(r"\s*\n\s*(?:#|//)?\s*")
_PROMISE = re.compile(r"^\| ([A-Z]\d+) \|(.*)", re.MULTILINE)
_TEST = re.compile(r"def (test_\w+)")


def wrong_citations(text: str) -> list[str]:
    """Citations in `text` that lead nowhere. They may go on over the end of a line."""
    if "docs/facts/" not in text:
        return []
    wrong = []
    for page, titles in _CITATION.findall(_LINE_BREAK.sub(" ", text)):
        path = PAGES / page
        lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else []
        sections = re.findall(r'"([^"]+)"', titles)
        if not sections or not all(f"## {section}" in lines for section in sections):
            wrong.append(page + titles)
    return wrong


def test_a_cited_fact_has_its_page_and_its_section() -> None:
    files = [
        path
        for folder in FOLDERS
        for path in (ROOT / folder).rglob("*")
        if path.suffix in SUFFIXES and path != Path(__file__)
    ]
    wrong = {
        str(path.relative_to(ROOT)): found
        for path in files
        if (found := wrong_citations(path.read_text(encoding="utf-8")))
    }
    assert not wrong


def test_each_promise_names_its_tests_and_each_of_their_ids_is_a_promise() -> None:
    promises = dict(_PROMISE.findall((PAGES / "promises.md").read_text(encoding="utf-8")))
    tests = {
        name
        for path in (ROOT / "tests" / "runbook").glob("test_*.py")
        for name in _TEST.findall(path.read_text(encoding="utf-8"))
    }
    named = {name for shown in promises.values() for name in re.findall(r"`(test_\w+)`", shown)}
    assert named <= tests
    ids = {one for name in tests for one in re.findall(r"_([A-Z]\d+)(?=_)", name)}
    assert ids <= promises.keys()


def test_each_advisory_names_a_test_that_exists() -> None:
    page = (ROOT / "docs" / "internals" / "threat-model.md").read_text(encoding="utf-8")
    tests = {
        name
        for path in (ROOT / "tests").rglob("test_*.py")
        for name in _TEST.findall(path.read_text(encoding="utf-8"))
    }
    assert set(re.findall(r"`(test_\w+)`", page)) <= tests
    rows = re.findall(r"^\| (?:CVE-|GHSA-|none ).*", page, re.MULTILINE)
    assert rows
    assert [row for row in rows if "`test_" not in row] == []


def test_the_rule_catches_what_it_is_for() -> None:
    assert not wrong_citations('# see docs/facts/disk.md, "WAL\n    # records" and "Hashes".')
    assert wrong_citations('docs/facts/disk.md, "Hashes" and "Nowhere"')
    assert wrong_citations('docs/facts/nowhere.md, "Hashes"')
    assert wrong_citations("docs/facts/disk.md")
