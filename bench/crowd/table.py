"""Shows every round, because a median would hide the one that lost leases."""

from __future__ import annotations

import math

from bench.production import Figures, median_and_range
from bench.results import number


def shown(value: float | None, timeout_s: float) -> str:
    if value is None:
        return "not measured"
    if math.isinf(value):
        return f"over {timeout_s:g} s"
    return f"{value:,}" if isinstance(value, int) else number(value)


def table(rounds: list[dict[str, Figures]], names: list[str], timeout_s: float) -> str:
    """Return Markdown, with the ratios to the first server where every round has one."""
    lines = [["", *names], ["---", *["---:"] * len(names)]]
    for figure in dict.fromkeys(key for one in rounds for name in names for key in one[name]):
        cells = [figure]
        for name in names:
            cell = " / ".join(shown(one[name].get(figure), timeout_s) for one in rounds)
            pairs = [(one[name].get(figure, 0), one[names[0]].get(figure, 0)) for one in rounds]
            if name != names[0] and all(0 < value < math.inf for pair in pairs for value in pair):
                cell += f" ({median_and_range([own / first for own, first in pairs])})"
            cells.append(cell)
        lines.append(cells)
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
