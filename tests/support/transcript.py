"""The `console` blocks of the manual: commands, and the output that the page shows for them.

A line that starts with `$ ` is a command, and continues after a backslash. The lines up to the next
command are its stdout and stderr. The real output must have the same lines and words, except that:

- what `VARYING` lists may differ, and so may the padding of columns, blank lines, and the
  order within `--initial-cluster`, which is that of the IDs;
- `…` on a line of its own stands for any lines, and within a line for any part of that line.
"""

import re
from dataclasses import dataclass
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
OMITTED = "…"

PROCEDURE_PAGES = (
    *sorted(f"operate/{page.name}" for page in (DOCS / "operate").glob("*.md")),
    "operate/kubernetes/revoke-certificate.md",
    "reference/security.md",
)
"""tests/runbook/ runs these. tests/chart/ and tests/node/ run the other pages under operate/."""

_NUMBER = r"\d+(?:\.\d+)?"
VARYING = {
    "name": r"\b\d{6}-\d{8}T\d{6}Z-[0-9a-f]{4}\b",  # of a backup
    "time": r"\b\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|\+00:00| UTC)?",
    "date": r"\b\d{4}-\d\d-\d\d\b",
    "duration": rf"\b{_NUMBER} ?(?:ns|µs|ms|s)\b",
    "size": rf"\b{_NUMBER} ?(?:[KMG]iB|[kMG]?B|bytes)\b|\b{_NUMBER}%",
    "id": r"\b(?:[0-9a-f]{6,8}|[0-9a-f]{12,})\b",  # a bumped revision has 10 digits
    "number": r"(?:(?<=\bindex )|(?<=\bterm )|(?<=\bprocess )|(?<=\boffset ))\d+",
}
"""IDs, times and sizes. Revisions and counts are not among them: the tests fix those."""

_BLOCK = re.compile(r"^```(\w*)[^\n]*\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_STEP = re.compile(r"^\$ ((?:[^\n]*\\\n)*[^\n]*)\n((?:(?!\$ )[^\n]*\n)*)", re.MULTILINE)
_MEMBER_URLS = re.compile(r"m\d=http://[\d.:]+(?:,m\d=http://[\d.:]+)+")
_HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)


@dataclass(frozen=True)
class Step:
    """One command of a page."""

    heading: str
    command: str
    shown: str
    """Its output, according to the page."""
    span: tuple[int, int]
    """Where `shown` is in the page."""


def steps_of(page_text: str) -> list[Step]:
    """Return the commands of all `console` blocks, each with the heading above it."""
    steps, heading, prose_start = [], "", 0
    for block in _BLOCK.finditer(page_text):
        heading = [heading, *_HEADING.findall(page_text, prose_start, block.start())][-1]
        prose_start = block.end()
        if block[1] == "console":
            assert block[2].startswith("$ "), f"output without a command under {heading!r}"
            found = _STEP.finditer(page_text, *block.span(2))
            steps += [Step(heading, step[1], step[2], step.span(2)) for step in found]
    return steps


def comparable_lines(output: str) -> list[str]:
    """Return the lines that have text, with one space between words and `VARYING` masked."""
    output = _MEMBER_URLS.sub(lambda urls: ",".join(sorted(urls[0].split(","))), output)
    for kind, pattern in VARYING.items():
        output = re.sub(pattern, f"<{kind}>", output)
    return [" ".join(line.split()) for line in output.splitlines() if line.strip()]


def matches(shown: str, output: str) -> bool:
    """Return whether a command that printed `output` is truthfully shown as `shown`."""
    pattern = "".join(
        r"(?:.*\n)*" if line == OMITTED else ".*".join(map(re.escape, line.split(OMITTED))) + r"\n"
        for line in comparable_lines(shown)
    )
    return bool(re.fullmatch(pattern, "".join(f"{line}\n" for line in comparable_lines(output))))
