"""A cell of the survey: a piece of work, whose cost is compared between sides or between sizes."""

import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from bench.survey.side import Side

Work = Callable[..., object]
"""Takes a side, and a size if the cell has one. Adds to the cost, and returns the answer."""
Kind = Literal["cpu", "wall", "nearest", "growth"]
"""`nearest`: stock has only a similar job. `growth`: it has none."""
FACTOR = 10


@dataclass(frozen=True, slots=True)
class Costs:
    """Median seconds. With a size, `own` and `stock` are those of the large input."""

    own: float
    stock: float | None = None
    small: float | None = None

    @property
    def ratio(self) -> float | None:
        return None if self.stock is None else self.own / self.stock

    @property
    def growth(self) -> float | None:
        return None if self.small is None else self.own / self.small


@dataclass(frozen=True, slots=True)
class Cell:
    name: str
    about: str
    work: Work
    kind: Kind
    rounds: int
    size: int
    """The small input, if there are two."""

    @property
    def is_in_mean(self) -> bool:
        return not self.size and self.kind in ("cpu", "wall")

    @property
    def description(self) -> str:
        sizes = f"; N = {self.size:,} and {FACTOR * self.size:,}" if self.size else ""
        return self.about + sizes

    def measure(self, side: Side) -> Costs:
        large = [FACTOR * self.size] if self.size else []
        runs = {"own": (side, large)}
        if self.kind != "growth":
            runs["stock"] = side.stock, large
        if self.size:
            runs["small"] = side, [self.size]
        costs: dict[str, list[float]] = {name: [] for name in runs}
        for number in range(self.rounds):
            answers = {}
            for name, (runner, arguments) in runs.items():
                runner.cost_s, runner.round = 0.0, number
                answers[name] = self.work(runner, *arguments)
                costs[name].append(runner.cost_s)
            own, stock = answers["own"], answers.get("stock", answers["own"])
            assert own, f"the answer is {own!r}"
            assert own == stock, f"the answers differ: {own!r:.200} and {stock!r:.200}"
        return Costs(**{name: statistics.median(values) for name, values in costs.items()})


CELLS: dict[str, Cell] = {}


def cell(
    name: str, about: str, *, kind: Kind = "cpu", rounds: int = 3, size: int = 0
) -> Callable[[Work], Work]:
    """Register the decorated function."""

    def register(work: Work) -> Work:
        assert name not in CELLS, name
        CELLS[name] = Cell(name, about, work, kind, rounds, size)
        return work

    return register


growth = partial(cell, kind="growth", rounds=1)


def table(rows: dict[str, Sequence[Any]], **options: Any) -> Callable[[Work], Work]:
    """Register a cell for each name. A row has its description, then the first arguments."""

    def register(work: Work) -> Work:
        for name, (about, *arguments) in rows.items():
            cell(name, about, **options)(partial(work, *arguments))
        return work

    return register


growth_table = partial(table, kind="growth", rounds=1)
