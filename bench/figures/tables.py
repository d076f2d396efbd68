"""The tables that pages have between `<!-- figures: NAME -->` and `<!-- end -->`."""

import math
import os
import re
import statistics
from pathlib import Path

from bench.arguments import ROOT
from bench.figures.runs import ARCHIVE, PREVIOUS, PURE, README_RUNS, RESULTS, STOCK, read
from bench.ratios import Ratio, number
from bench.results import Result, markdown

CHART = ROOT / "docs" / "images" / "performance.svg"
BLOCK = re.compile(r"(<!-- figures: (\S+) -->\n).*?(<!-- end -->)", re.DOTALL)
PAGES = [
    page
    for page in (ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md")))
    if BLOCK.search(page.read_text())
]

HEADLINE = {
    "throughput (higher is better), requests/s": ("production", "saturated: requests/s"),
    "write p50 at 100 requests/s, ms": ("production", "100 requests/s: write p50, ms"),
    "write p50 at 500 requests/s, ms": ("production", "500 requests/s: write p50, ms"),
    "write p99 at 500 requests/s, ms": ("production", "500 requests/s: write p99, ms"),
    "CPU per request at 500 requests/s, µs": ("production", "500 requests/s: CPU per request, µs"),
    "memory at 500 requests/s, MiB": ("production", "500 requests/s: resident memory, MiB"),
    "longest call when the leader is killed, ms": ("production", "failover: longest call, ms"),
    "2,000 clients served after a restart, s": ("restart", "restart: all served, s"),
    "etcdctl get, ms": ("etcdctl", "get: time, ms"),
    "etcdctl del, ms": ("etcdctl", "del: time, ms"),
}
README_ROWS = {
    "Requests per second, at most": ("production", "saturated: requests/s"),
    "Write p99 at 500 requests/s, ms": ("production", "500 requests/s: write p99, ms"),
    "Longest call when the leader is killed, ms": ("production", "failover: longest call, ms"),
    "Time to serve 2,000 clients after a restart, s": ("restart", "restart: all served, s"),
    "Memory of a member at 500 requests/s, MiB": (
        "production",
        "500 requests/s: resident memory, MiB",
    ),
    "Run time of `etcdctl get`, ms": ("etcdctl", "get: time, ms"),
}
WORDS = {
    "put1:": "puts by 1 client:",
    "put100:": "puts by 100 clients:",
    "get: throughput": "gets by 100 clients: throughput",
    "auth: throughput": "puts by 100 clients with RBAC: throughput",
    "auth: logins,": "repeated logins: throughput,",
    "handshake:": "TLS handshakes:",
    "lease:": "leases:",
    "watchers: own-key p99": "a key for each watcher: event p99",
    "watchers: one-prefix p99": "one prefix for all watchers: event p99",
    "watchers: peak": "peak",
    "limited:": "restart with a CPU limit:",
    "pause:": "paused follower:",
    "overload: puts applied": "overload: time for which puts are still applied",
    "overload:": "overload of puts:",
    "flood:": "flood of gets:",
    "kubernetes:3000-8000 B:": "Kubernetes, Pods of 3 to 8 kB:",
    "kubernetes:4000-6000 B:": "Kubernetes, Pods of 4 to 6 kB:",
}
"""The start of a figure's name in a result file → what a table shows in its place."""
_VARIANT = r"saturated: requests/s|500.*: (requests/s|write p\d+,|CPU per)|100.*: write p50,"
_CROWD = r"all served|turns/s|leases (lost|neither)|offered,|served /"
ROWS = {
    "production": (
        r"saturated: (requests/s|longest|cores)|CPU per|memory|write p\d+,|failover"
        r"|requests/s: (read p50|write p50 at)"
    ),
    "restart": f"{_CROWD}|CPU of the members|memory|elections|peer",
    "etcdctl": "^(get|put|del).*time",
    "loopback": _VARIANT,
    "slow-fsync": _VARIANT,
    "slow-network": _VARIANT,
    "crowd": f"^(?!overload).*({_CROWD}|renewals/s)",
    "overload": "capacity,|served /|applied after|leases (lost|neither)",
    "relist": "time|memory|renewal",
    "single": r"put1: p50|^(?!put1:).*/s$|memory",
    "rsa": "throughput",
    "watchers": "p99|peak memory",
}
"""By run: a pattern for the figures in its table. The other runs show all."""
CAPACITY_SHARE, WRITE_SHARE = 0.4, 0.6
KUBERNETES_SPACE = {500: ("1.5 GB", "4 GiB"), 2000: ("2.1 GB", "6 GiB"), 5000: ("3.3 GB", "8 GiB")}
"""By the number of nodes: the estimated database, and its quota."""


def headline_ratios() -> dict[str, dict[str, Ratio | None]]:
    """Return the ratios to stock, by build and row."""
    return {
        read("production").title(build): {
            label.rpartition(", ")[0]: read(name).ratio(build, STOCK, figure)
            for label, (name, figure) in HEADLINE.items()
        }
        for build in (ARCHIVE, PURE)
    }


def headline_axis() -> str:
    return f"ratio to {read('production').title(STOCK).lower()}, with its 95% confidence interval"


def readme() -> str:
    servers = (STOCK, ARCHIVE, PURE)
    rows = [["", *map(read("production").title, servers)]]
    for label, (name, figure) in README_ROWS.items():
        rows.append([label, *(median_or_span(read(name), one, figure) for one in servers)])
    return markdown(rows)


def median_or_span(result: Result, server: str, figure: str) -> str:
    """Return the median, or the range of the rounds if some have timed out."""
    values = result.values(server, figure)
    if None in values or math.inf not in values or min(values) == math.inf:
        return result.summary(server, figure)
    return f"{result.text(min(values))} to {result.text(math.inf)}"


def in_words(table: str) -> str:
    for name, words in WORDS.items():
        table = table.replace(f"\n| {name}", f"\n| {words}")
    return table


def headline() -> str:
    """Return the chart's ratios as text."""
    title = read("production").title
    rows = [["", title(STOCK), *(f"{title(build)}: ratio" for build in (ARCHIVE, PURE))]]
    for label, (name, figure) in HEADLINE.items():
        result = read(name)
        cells = [
            str(result.ratio(build, STOCK, figure) or f"none: {result.summary(build, figure)}")
            for build in (ARCHIVE, PURE)
        ]
        rows.append([label, result.summary(STOCK, figure), *cells])
    return markdown(rows)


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
    result, counts = read("production"), (2, 3, 8)
    rows = [["Requests/s, computed", "µs per request", *(f"{count} cores" for count in counts)]]
    for server, busiest, limit in (
        (ARCHIVE, "thread", "the event loop"),
        (ARCHIVE, "member", "if its other threads always held the GIL"),
        (PURE, "thread", "the event loop"),
        (STOCK, "member", "if it scales perfectly"),
    ):
        figure = f"saturated: CPU of the busiest {busiest}, µs"
        cost_us = statistics.median(result.values(server, figure))
        rates = [round(1e6 * (count if server == STOCK else 1) / cost_us, -2) for count in counts]
        rows.append([f"{result.title(server)}: {limit}", *map(number, (cost_us, *rates))])
    return markdown(rows)


def capacity() -> str:
    """The inputs are those that the page states."""
    measured = statistics.median(read("production").values(ARCHIVE, "saturated: requests/s"))
    rate = round(CAPACITY_SHARE * measured, -2)
    rows = [["Nodes", "Writes/s", "Requests/s", "Of the capacity", "Database", "Quota"]]
    for nodes, space in KUBERNETES_SPACE.items():
        writes = nodes / 10 + nodes / 300 + 20 * 10
        requests = writes / WRITE_SHARE
        rates = (number(round(one, -1)) for one in (writes, requests))
        rows.append([f"{nodes:,}", *rates, f"{requests / rate:.0%}", *space])
    claim = f"**Three compiled members have a capacity of {number(rate)} requests per second.**"
    return f"{claim} They served {number(measured)} in the benchmark.\n\n{markdown(rows)}"


def sizes() -> str:
    """The writes are seeded, so a size needs no further rounds for its ratio."""
    result = read("size")
    rows = [["", result.title(STOCK), result.title(ARCHIVE), "ratio"]]
    for figure in result.figures:
        stock, own = (statistics.median(result.values(one, figure)) for one in (STOCK, ARCHIVE))
        rows.append([figure, *map(number, (stock, own, own / stock))])
    return markdown(rows)


def cpu_of(result: Result) -> str:
    """Return the machine's cores and CPU model, without trademark signs and filler words."""
    model = re.sub(r"\((R|TM)\)|\b(Processor|CPU)\b", "", result.facts["cpu"], flags=re.IGNORECASE)
    return " ".join(model.split())


def of_run(name: str, page: Path) -> str:
    result = read(name)
    table = sizes() if name == "size" else result.table(shown_figures(name))
    rounds = f"Medians of {len(result.rounds)} rounds" if result.rounds[1:] else "One round"
    link = os.path.relpath(RESULTS / f"{name}.json", page.parent)
    source = f"[{rounds}]({link}), on {cpu_of(result)}."
    return f"{in_words(table)}\n\n{source} To renew: `make figures RUNS={name}`"


DERIVED = {"readme": readme, "cores": cores, "capacity": capacity}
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
