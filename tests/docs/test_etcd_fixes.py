"""The tests that docs/internals/etcd-fixes.md names exist."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "internals" / "etcd-fixes.md"


def test_etcd_fixes_page_every_row_has_an_existing_test_or_a_reason() -> None:
    lines = PAGE.read_text(encoding="utf-8").splitlines()
    rows = [line for line in lines if re.match(r"\| (?!etcd \||---)", line)]
    assert rows
    for row in rows:
        tests = re.findall(r"(tests/[\w/]+\.py)::(\w+)", row)
        assert tests or "| not applicable: " in row, row
        for path, name in tests:
            assert f"def {name}(" in (ROOT / path).read_text(encoding="utf-8"), row
