"""The chart of `bench.scale`: what grows with the number of keys."""

from __future__ import annotations

from pathlib import Path

import matplotlib as mpl

mpl.use("svg")

import matplotlib.pyplot as plt

mpl.rcParams.update({"svg.hashsalt": "kvorum", "svg.fonttype": "none", "font.size": 8})


def draw_growth(keys: list[int], columns: list[dict[str, float]], path: Path) -> None:
    """Write an SVG: each figure over the number of keys, as a multiple of its first."""
    figure, axes = plt.subplots(figsize=(8, 4))
    for name, first in columns[0].items():
        axes.loglog(keys, [column[name] / first for column in columns], ".-", label=name)
    axes.minorticks_off()
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter("{x:,.10g}")
    axes.set(xlabel="keys", ylabel=f"times the figure with {keys[0]:,} keys")
    axes.grid(alpha=0.2)
    axes.legend()
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None})
    plt.close(figure)
