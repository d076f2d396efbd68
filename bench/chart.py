"""The charts of `bench.scale` and of the README."""

from pathlib import Path

import matplotlib as mpl

mpl.use("svg")

import matplotlib.pyplot as plt

from bench.ratios import Ratio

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


def draw_ratios(
    series: dict[str, dict[str, Ratio | None]], axis: str, description: str, path: Path
) -> None:
    """Write an SVG: a point and its interval for each row of each series, on a log scale."""
    labels = list(next(iter(series.values())))
    figure, axes = plt.subplots(figsize=(7.5, 0.8 + 0.34 * len(labels)))
    for index, (name, ratios) in enumerate(series.items()):
        style = {"color": f"C{index}", "marker": "os"[index], "markersize": 4, "linestyle": ""}
        axes.plot([], [], label=name, **style)
        for row, ratio in enumerate(ratios.values()):
            y = row + 0.38 * (index - 0.5)
            if ratio is None:
                continue
            if ratio.low:
                axes.hlines(y, ratio.low, ratio.high, color=style["color"])
                axes.plot(ratio.median, y, **style)
            else:
                axes.plot(ratio.high, y, **style | {"marker": "<"})
            text = str(ratio).partition(" (")[0]
            x, side = (ratio.low or ratio.high) / 1.06, "right"
            if ratio.high >= 1:
                x, side = ratio.high * 1.06, "left"
            axes.text(x, y, text, ha=side, va="center", fontsize=7)
    axes.axvline(1, color="gray", linewidth=0.8, zorder=0)
    axes.set(xscale="log", xlabel=axis, xmargin=0.08, ylim=(len(labels) - 0.5, -0.5))
    axes.xaxis.set_major_locator(mpl.ticker.LogLocator(subs=(1, 2, 5)))
    axes.xaxis.set_major_formatter("{x:g}")
    axes.minorticks_off()
    axes.set_yticks(range(len(labels)), labels)
    for row in range(0, len(labels), 2):
        axes.axhspan(row - 0.5, row + 0.5, color="0.95", zorder=-1)
    axes.legend(loc="upper right")
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None, "Creator": None, "Description": description})
    plt.close(figure)
