"""The tables that pages have between `<!-- figures: NAME -->` and `<!-- end -->`."""

import os
import re
import statistics
from pathlib import Path

from bench.arguments import ROOT
from bench.figures.runs import ARCHIVE, PREVIOUS, README_RUNS, RESULTS, STOCK, is_measured, read
from bench.ratios import Ratio, number
from bench.results import Result, markdown

CHART = ROOT / "docs" / "images" / "performance.svg"
BLOCK = re.compile(r"(<!-- figures: (\S+) -->\n).*?(<!-- end -->)", re.DOTALL)
PAGES = [
    page
    for page in (ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md")))
    if BLOCK.search(page.read_text())
]

SATURATED, CROWDED = "saturated: ", "saturated, 960 clients: "
HEADLINE = {
    "Requests per second from 96 clients": ("production", f"{SATURATED}requests/s"),
    "Requests per second from 960 clients": ("production", f"{CROWDED}requests/s"),
    "CPU per request with 96 clients, µs": ("production", f"{SATURATED}CPU per request, µs"),
    "Write p50 at 100 requests/s, ms": ("production", "100 requests/s: write p50, ms"),
    "Write p99 at 500 requests/s, ms": ("production", "500 requests/s: write p99, ms"),
    "Longest call when the leader is killed, ms": ("production", "failover: longest call, ms"),
    "Memory of a member at 500 requests/s, MiB": (
        "production",
        "500 requests/s: resident memory, MiB",
    ),
    "Run time of `etcdctl get`, ms": ("etcdctl", "get: time, ms"),
}
"""The rows of the README's table and chart: a run, and one of its figures."""
WORDS = {
    SATURATED: "saturated, 96 clients: ",
    "put1:": "puts by 1 client:",
    "put100:": "puts by 100 clients:",
    "get: throughput": "gets by 100 clients: throughput",
    "handshake:": "TLS handshakes:",
    "pause:": "paused follower:",
    "overload: puts applied": "overload: time for which puts are still applied",
    "overload:": "overload of puts:",
    "flood:": "flood of gets:",
    "kubernetes:3000-8000 B:": "Kubernetes, Pods of 3 to 8 kB:",
}
"""The start of a figure's name in a result file → what a table shows in its place."""
_VARIANT = r"saturated: (requests/s|CPU per)|500.*: (write p\d+,|CPU per)"
ROWS = {
    "production": (
        r"saturated.*: (requests/s|longest|cores)|CPU per|memory|write p\d+,|failover"
        r"|requests/s: (read p50|write p50 at)"
    ),
    "etcdctl": "^(?!kvorum).*time",
    "pure": _VARIANT,
    "slow-fsync": _VARIANT,
    "crowd": "all served|turns/s|leases (lost|neither)|restart: (CPU of the mem|peak)",
    "renewals": "renewals/s",
    "overload": "capacity,|served /|applied after|leases (lost|neither)",
    "relist": "time|memory|renewal",
    "single": r"put1: p50|^(?!put1:).*/s$",
}
"""By run: a pattern for the figures in its table. The other runs show all."""
STEADY_RUNS = {"relist", "renewals", "size"}
"""Their figures are sums of much work, or seeded, so a ratio is shown without an interval."""
SURVEY_ROWS = 12
CAPACITY_SHARE, WRITE_SHARE = 0.4, 0.6
KUBERNETES_SPACE = {500: ("1.5 GB", "4 GiB"), 2000: ("2.1 GB", "6 GiB"), 5000: ("3.3 GB", "8 GiB")}
"""By the number of nodes: the estimated database, and its quota."""


def headline_ratios() -> dict[str, Ratio | None]:
    return {
        label.replace("`", "").rsplit(", ", 1)[0]: read(name).ratio(ARCHIVE, STOCK, figure)
        for label, (name, figure) in HEADLINE.items()
    }


def headline_axis() -> str:
    own, stock = map(read("production").title, (ARCHIVE, STOCK))
    return f"ratio of {own}, to {stock.lower()}, with its 95% confidence interval"


def headline() -> str:
    rows = [["", *map(read("production").title, (STOCK, ARCHIVE)), "ratio (95% CI)"]]
    for label, (name, figure) in HEADLINE.items():
        result = read(name)
        medians = (result.summary(server, figure) for server in (STOCK, ARCHIVE))
        rows.append([label, *medians, str(result.ratio(ARCHIVE, STOCK, figure) or "")])
    return markdown(rows)


def in_words(table: str) -> str:
    for name, words in WORDS.items():
        table = table.replace(f"\n| {name}", f"\n| {words}")
    return table


def shown_figures(name: str) -> list[str]:
    return [figure for figure in read(name).figures if re.search(ROWS.get(name, ""), figure)]


def regressions(result: Result) -> list[str]:
    """Describe each figure in which the archive is worse than the previous release's."""
    found = []
    for figure in result.figures if PREVIOUS in result.releases else ():
        sign = -1 if figure.endswith("/s") or "served / capacity" in figure else 1
        if ratio := result.ratio(ARCHIVE, PREVIOUS, figure):
            if not ratio.is_about_equal and sign * (ratio.median - 1) > 0:
                found.append(f"worse than the previous release: {figure}: {ratio}")
            continue
        own, old = (result.values(server, figure) for server in (ARCHIVE, PREVIOUS))
        pairs = zip(own, old, strict=True)
        if None in own + old or any(sign * new > sign * before for new, before in pairs):
            values = " against ".join(result.summary(one, figure) for one in (ARCHIVE, PREVIOUS))
            found.append(f"possibly worse than the previous release: {figure}: {values}")
    return found


def cores() -> str:
    result, counts = read("production"), (2, 3, 4, 8)
    if f"{CROWDED}requests/s" not in result.figures:
        return not_measured("production")
    rows = [["Requests/s, computed", "µs per request", *(f"{count} cores" for count in counts)]]
    for server, part, limit in (
        (ARCHIVE, "leader's event loop", "the event loop"),
        (ARCHIVE, "leader", "if its other threads always held the GIL"),
        (STOCK, "leader", "if it scales perfectly"),
    ):
        cost_us = statistics.median(result.values(server, f"{CROWDED}CPU of the {part}, µs"))
        rates = [round(1e6 * (count if server == STOCK else 1) / cost_us, -2) for count in counts]
        rows.append([f"{result.title(server)}: {limit}", *map(number, (cost_us, *rates))])
    return markdown(rows)


def capacity() -> str:
    """The inputs are those that the page states."""
    measured = statistics.median(read("production").values(ARCHIVE, f"{SATURATED}requests/s"))
    rate = round(CAPACITY_SHARE * measured, -2)
    rows = [["Nodes", "Writes/s", "Requests/s", "Of the capacity", "Database", "Quota"]]
    for nodes, space in KUBERNETES_SPACE.items():
        writes = nodes / 10 + nodes / 300 + 20 * 10
        requests = writes / WRITE_SHARE
        rates = (number(round(one, -1)) for one in (writes, requests))
        rows.append([f"{nodes:,}", *rates, f"{requests / rate:.0%}", *space])
    claim = f"**Three compiled members have a capacity of {number(rate)} requests per second.**"
    return f"{claim} They served {number(measured)} in the benchmark.\n\n{markdown(rows)}"


def survey() -> str:
    """Return the geometric mean, and the cells with the highest ratios."""
    result = read("survey")
    ratios = {figure: result.quotient(ARCHIVE, STOCK, figure) for figure in result.figures}
    mean, cheaper = statistics.geometric_mean(ratios.values()), sum(r < 1 for r in ratios.values())
    worst = sorted(ratios, key=ratios.get, reverse=True)[:SURVEY_ROWS]
    return (
        f"The {len(ratios)} ratios have a **geometric mean of {number(mean)}**, and {cheaper} are"
        f" below 1. These are the highest:\n\n{result.table(worst)}"
    )


def cpu_of(result: Result) -> str:
    """Return the machine's cores and CPU model, without trademark signs and filler words."""
    model = re.sub(r"\((R|TM)\)|\b(Processor|CPU)\b", "", result.facts["cpu"], flags=re.IGNORECASE)
    return " ".join(model.split())


def not_measured(name: str) -> str:
    return f"Not measured yet: run `make figures RUNS={name}`."


def of_run(name: str, page: Path) -> str:
    if not is_measured(name):
        return not_measured(name)
    result, is_steady = read(name), name in STEADY_RUNS
    if name == "survey":
        table = survey()
    else:
        table = result.table(shown_figures(name), with_quotients=is_steady)
    rounds = f"Medians of {len(result.rounds)} rounds" if result.rounds[1:] else "One round"
    if name == "survey":  # its file has only the medians
        rounds = "Medians of each cell's rounds, mostly three"
    link = os.path.relpath(RESULTS / f"{name}.json", page.parent)
    source = f"[{rounds}]({link}), on {cpu_of(result)}."
    return f"{in_words(table)}\n\n{source} To renew: `make figures RUNS={name}`"


DERIVED = {"readme": headline, "cores": cores, "capacity": capacity}
"""The tables that are computed from the README's runs."""


def derived(name: str) -> str:
    cpus = dict.fromkeys(cpu_of(read(run)) for run in README_RUNS)
    return f"{DERIVED[name]()}\n\nMeasured on {' and '.join(cpus)}."


def filled(page: Path) -> str:
    """Return the text of a page, with the tables of today's result files."""

    def block(match: re.Match[str]) -> str:
        start, name, end = match.groups()
        return f"{start}\n{derived(name) if name in DERIVED else of_run(name, page)}\n\n{end}"

    return BLOCK.sub(block, page.read_text())
