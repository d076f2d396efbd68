"""The output of `bench.run`: a table of medians, and every round as JSON."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path

from bench.jobs import Sizes
from bench.results import Results, Row, number, ratio

HEADINGS = ("job", "figure", "unit", "stock", "Kvorum", "ratio", "min", "max")


def cells(row: Row) -> tuple[str, ...]:
    return (
        row.job.name,
        row.figure.name,
        row.figure.unit,
        number(row.stock),
        number(row.kvorum),
        ratio(row.ratio),
        ratio(row.ratio_min),
        ratio(row.ratio_max),
    )


def plain_table(rows: list[Row]) -> str:
    """For a terminal: columns of equal width."""
    lines = [HEADINGS, *(cells(row) for row in rows)]
    widths = [max(len(line[n]) for line in lines) for n in range(len(HEADINGS))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()
        for line in lines
    )


def write(path: Path, results: Results, facts: dict[str, str], sizes: Sizes) -> None:
    content = {"facts": facts, "sizes": asdict(sizes), **asdict(results)}
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content, indent=1) + "\n")
