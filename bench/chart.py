"""The README's chart."""

from pathlib import Path

import matplotlib as mpl

mpl.use("svg")

import matplotlib.pyplot as plt

from bench.ratios import Ratio

mpl.rcParams.update({"svg.hashsalt": "kvorum", "svg.fonttype": "none", "font.size": 8})


def draw_ratios(ratios: dict[str, Ratio | None], axis: str, description: str, path: Path) -> None:
    """Write an SVG: a point and its interval for each row, on a log scale."""
    labels = list(ratios)
    figure, axes = plt.subplots(figsize=(7.5, 0.8 + 0.28 * len(labels)))
    for y, ratio in enumerate(ratios.values()):
        if ratio is None:
            continue
        axes.hlines(y, ratio.low, ratio.high, color="C0")
        axes.plot(ratio.median, y, color="C0", marker="o", markersize=4)
        x, side = (ratio.high * 1.06, "left") if ratio.high >= 1 else (ratio.low / 1.06, "right")
        axes.text(x, y, str(ratio).partition(" (")[0], ha=side, va="center", fontsize=7)
    axes.axvline(1, color="gray", linewidth=0.8, zorder=0)
    axes.set(xscale="log", xlabel=axis, xmargin=0.08, ylim=(len(labels) - 0.5, -0.5))
    axes.xaxis.set_major_locator(mpl.ticker.LogLocator(subs=(1, 2, 5)))
    axes.xaxis.set_major_formatter("{x:g}")
    axes.minorticks_off()
    axes.set_yticks(range(len(labels)), labels)
    for row in range(0, len(labels), 2):
        axes.axhspan(row - 0.5, row + 0.5, color="0.95", zorder=-1)
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None, "Creator": None, "Description": description})
    plt.close(figure)
