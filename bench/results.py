"""Every round of a benchmark: the result file, and its table."""

import json
import math
import statistics
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field, replace
from operator import truediv
from pathlib import Path

from bench.ratios import Ratio, median_ratio, number

Figures = dict[str, float]
"""By name and unit. An int is a count, such as of lost leases. Infinity is a timeout."""
TIMEOUT = "timeout"
"""The option with its seconds, and its value in a file: JSON has no infinity."""


@dataclass(slots=True)
class Result:
    releases: dict[str, str]
    """By server. Ratios refer to the first."""
    facts: dict[str, str] = field(default_factory=dict)
    options: dict[str, float] = field(default_factory=dict)
    rounds: list[dict[str, Figures]] = field(default_factory=list)

    @classmethod
    def read(cls, path: Path) -> Result:
        result = cls(**json.loads(path.read_text()))
        return replace(result, rounds=result._substituted(TIMEOUT, math.inf))

    def write(self, path: Path) -> None:
        content = asdict(self) | {"rounds": self._substituted(math.inf, TIMEOUT)}
        # Six digits are more than any figure has, and keep the files short.
        rounded = json.loads(json.dumps(content), parse_float=lambda f: float(f"{float(f):.6g}"))
        path.write_text(json.dumps(rounded, indent=1) + "\n")

    def without(self, server: str) -> Result:
        def others[T](by_server: dict[str, T]) -> dict[str, T]:
            return {name: value for name, value in by_server.items() if name != server}

        return replace(self, releases=others(self.releases), rounds=list(map(others, self.rounds)))

    @property
    def figures(self) -> list[str]:
        return list({key: None for one in self.rounds for own in one.values() for key in own})

    def values(self, server: str, figure: str) -> list[float | None]:
        return [one.get(server, {}).get(figure) for one in self.rounds]

    def summary(self, server: str, figure: str) -> str:
        """Return the median, or every round where a median could hide a failure."""
        values = self.values(server, figure)
        if not _is_count(values) and None not in values and math.inf not in values:
            return number(statistics.median(values))
        texts = [self.text(value) for value in values]
        return " / ".join(texts) if len({*texts}) > 1 else texts[0]

    def text(self, value: float | None) -> str:
        if value is None:
            return "not measured"
        if math.isinf(value):
            return f"over {self.options[TIMEOUT]:g}"
        return f"{value:,}" if isinstance(value, int) else number(value)

    def ratio(self, server: str, baseline: str, figure: str) -> Ratio | None:
        """Return None unless every round has one, and there are enough rounds."""
        own, others = self.values(server, figure), self.values(baseline, figure)
        if server == baseline or _is_count(own) or not all([*own, *others]) or math.inf in own:
            return None
        at_least = [self.options[TIMEOUT] if math.isinf(other) else other for other in others]
        ratio = median_ratio([mine / other for mine, other in zip(own, at_least, strict=True)])
        if ratio and math.inf in others:
            return replace(ratio, low=0) if ratio.high < 1 else None
        return ratio

    def quotient(self, server: str, baseline: str, figure: str) -> float | None:
        """Return the median of the rounds' ratios, also if they are too few for an interval."""
        own, other = self.values(server, figure), self.values(baseline, figure)
        is_known = all(isinstance(one, float) and 0 < one < math.inf for one in own + other)
        if not is_known or server == baseline:
            return None
        return statistics.median(map(truediv, own, other, strict=True))

    def table(self, figures: Sequence[str] = (), *, with_quotients: bool = True) -> str:
        """Return each server's values, and its ratios to the first server that has the figure."""
        figures, servers = figures or self.figures, list(self.releases)
        baselines = [
            next(name for name in servers if {*self.values(name, figure)} != {None})
            for figure in figures
        ]
        columns = [["", *figures]]
        for name in servers:
            columns.append([self.title(name), *(self.summary(name, one) for one in figures)])
            pairs = list(zip(baselines, figures, strict=True))
            ratios = [self.ratio(name, *pair) for pair in pairs]
            if any(ratios):
                columns.append(["ratio (95% CI)", *(str(ratio or "") for ratio in ratios)])
            elif with_quotients:
                quotients = [self.quotient(name, *pair) for pair in pairs]
                if any(quotients):
                    columns.append(["ratio", *(number(one) if one else "" for one in quotients)])
        return markdown(zip(*columns, strict=True))

    def title(self, server: str) -> str:
        release = self.releases[server]
        return release if [*self.releases.values()].count(release) == 1 else f"{server}: {release}"

    def _substituted(self, old: object, new: object) -> list[dict[str, Figures]]:
        def substituted(figures: Figures) -> Figures:
            return {key: new if value == old else value for key, value in figures.items()}

        return [{name: substituted(own) for name, own in one.items()} for one in self.rounds]


def _is_count(values: Sequence[float | None]) -> bool:
    return all(isinstance(value, int) for value in values)


def markdown(rows: Iterable[Sequence[str]]) -> str:
    head, *body = rows
    rule = ["---", *["---:"] * (len(head) - 1)]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (head, rule, *body))
