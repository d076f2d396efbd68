"""`etcdctl check perf` and `datascale`: load tests with stock 3.5.1's rates, limits and texts."""

import asyncio
import http.client
import re
from collections.abc import Iterator
from time import perf_counter
from typing import Final, NamedTuple

from kvorum.cli.etcdctl.commands.check_load import VALUE, Bar, Results, clients, put_all
from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.connection import http_get
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.pflag import BOOL, STRING
from kvorum.cli.shared.stdio import write_text
from kvorum.client import Client, describe, prefix_range
from kvorum.errors import WireError
from kvorum.golang.quote import to_bytes, to_text

SECONDS: Final = 60
REFRESH_S: Final = 0.2
"""Redraw interval of the progress bar."""
SLOWEST_S_MAX: Final = 0.5
DEVIATION_S_MAX: Final = 0.1
RATE_SHARE_MIN: Final = 0.9
METRIC: Final = re.compile(rb"^process_resident_memory_bytes (\S+)$", re.MULTILINE)


class Load(NamedTuple):
    """A workload. `amount` is puts per second for `perf`, and total puts for `datascale`."""

    amount: int
    clients: int


PERF: Final = {
    "s": Load(150, 50),
    "m": Load(1000, 200),
    "l": Load(8000, 500),
    "xl": Load(15000, 1000),
}
DATASCALE: Final = {
    "s": Load(10_000, 50),
    "m": Load(100_000, 200),
    "l": Load(1_000_000, 500),
    "xl": Load(3_000_000, 1000),
}
NAMES: Final = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"}

_LOAD = "workload size: s(mall), m(edium), l(arge) or xl(arge)"
_COMPACT = "compact to the latest revision after the check"
_DEFRAG = "defragment every endpoint after the check"


@command("perf", "", "Check the performance of the cluster for 60 seconds")
@flag("load", STRING, "s", _LOAD)
@flag("prefix", STRING, "/etcdctl-check-perf/", "prefix of the keys that are written")
@flag("auto-compact", BOOL, False, _COMPACT)
@flag("auto-defrag", BOOL, False, _DEFRAG)
def perf(call: Context) -> None:
    load, prefix = _load(call, PERF), to_bytes(call.get_str("prefix"))

    async def body(session: Session) -> None:
        await _check_prefix_empty(session.client, prefix, quotes="'")
        async with clients(session, load.clients) as senders:
            bar = Bar(SECONDS)
            ticking = asyncio.ensure_future(_tick(bar))
            try:
                results = await put_all(senders, _paced(load.amount), prefix, done=lambda: None)
            finally:
                ticking.cancel()
            bar.finish()
        await _clean_up(call, session, prefix)
        if not _report_verdict(load, results):
            raise CommandError(Exit.ERROR, text=None)

    run(call, body)


@command("datascale", "", "Check the server's memory usage for a given number of keys")
@flag("load", STRING, "s", _LOAD)
@flag("prefix", STRING, "/etcdctl-check-datascale/", "prefix of the keys that are written")
@flag("auto-compact", BOOL, False, _COMPACT)
@flag("auto-defrag", BOOL, False, _DEFRAG)
def datascale(call: Context) -> None:
    load, prefix = _load(call, DATASCALE), to_bytes(call.get_str("prefix"))

    async def body(session: Session) -> None:
        await _check_prefix_empty(session.client, prefix)
        before = await _memory_bytes(session)
        if before == 0:
            raise _failed(
                "FAIL: Could not read process_resident_memory_bytes before the put operations."
            )
        write_text(
            f"Start data scale check for work load [{load.amount} key-value pairs, {len(VALUE)} "
            f"bytes per key-value, {load.clients} concurrent clients].\n"
        )
        async with clients(session, load.clients) as senders:
            bar = Bar(load.amount)
            results = await put_all(senders, iter([0.0] * load.amount), prefix, bar.add)
            bar.finish()
        after = await _memory_bytes(session)
        await _clean_up(call, session, prefix)
        if after == 0:
            raise _failed(
                "FAIL: Could not read process_resident_memory_bytes after the put operations."
            )
        if results.errors:
            _print_errors(results)
            raise CommandError(Exit.ERROR, text=None)
        used = (after - before) / 1_048_576
        write_text(f"PASS: Approximate system memory used : {used:.2f} MB.\n")

    run(call, body)


def _load(call: Context, known: dict[str, Load]) -> Load:
    name = call.get_str("load")
    load = known.get(NAMES.get(name, name))
    if load is None:
        raise CommandError(Exit.BAD_FEATURE, f"unknown load option {name}")
    return load


def _failed(text: str) -> CommandError:
    write_text(f"{text}\n")
    return CommandError(Exit.ERROR, text=None)


async def _check_prefix_empty(client: Client, prefix: bytes, quotes: str = "") -> None:
    """Reject a prefix that has keys, since the check deletes everything under it."""
    response = await client.kv.get(*prefix_range(prefix), limit=1, timeout_s=None)
    if response.kvs:
        shown = to_text(prefix)
        raise CommandError(
            Exit.INVALID_INPUT,
            f'prefix "{shown}" has keys. Delete with {quotes}etcdctl del --prefix {shown}{quotes}'
            " first",
        )


def _paced(per_second: int) -> Iterator[float]:
    """Yield evenly spaced start times for the puts until the run is over."""
    started_s = perf_counter()
    for number in range(SECONDS * per_second):
        if perf_counter() - started_s >= SECONDS:
            return
        yield started_s + number / per_second


async def _tick(bar: Bar) -> None:
    started_s = perf_counter()
    while bar.done < SECONDS - 1:
        await asyncio.sleep(REFRESH_S)
        if perf_counter() - started_s >= bar.done + 1:
            bar.add()
        bar.refresh()


def _report_verdict(load: Load, results: Results) -> bool:
    """Print how the run compares with each limit, and return whether it has passed."""
    passed = not results.errors
    if results.errors:
        _print_errors(results)
    rate = int(results.per_second) + 1
    if results.per_second / load.amount <= RATE_SHARE_MIN:
        write_text(f"FAIL: Throughput too low: {rate} writes/s\n")
        passed = False
    else:
        write_text(f"PASS: Throughput is {rate} writes/s\n")
    if results.slowest_s > SLOWEST_S_MAX:
        write_text(f"Slowest request took too long: {results.slowest_s:f}s\n")
        passed = False
    else:
        write_text(f"PASS: Slowest request took {results.slowest_s:f}s\n")
    if results.deviation_s > DEVIATION_S_MAX:
        write_text(f"Stddev too high: {results.deviation_s:f}s\n")
        passed = False
    else:
        write_text(f"PASS: Stddev is {results.deviation_s:f}s\n")
    write_text("PASS\n" if passed else "FAIL\n")
    return passed


def _print_errors(results: Results) -> None:
    write_text("FAIL: too many errors\n")
    for text, count in results.errors.items():
        write_text(f"FAIL: ERROR({text}) -> {count}\n")


async def _clean_up(call: Context, session: Session, prefix: bytes) -> None:
    client = session.client
    try:
        response = await client.kv.delete(*prefix_range(prefix), timeout_s=None)
        if call.get_bool("auto-compact"):
            revision = response.header.revision
            write_text(f"Compacting with revision {revision}\n")
            await client.kv.compact(revision, physical=True, timeout_s=None)
            write_text(f"Compacted with revision {revision}\n")
        if call.get_bool("auto-defrag"):
            for endpoint in session.settings.endpoints:
                write_text(f'Defragmenting "{endpoint}"\n')
                await client.maintenance.defragment(endpoint, timeout_s=None)
                write_text(f'Defragmented "{endpoint}"\n')
    except WireError as error:
        raise CommandError(Exit.ERROR, describe(error)) from error


async def _memory_bytes(session: Session) -> int:
    """Return the total resident memory of the endpoints, or 0 if none reports it."""
    return sum(
        [
            await asyncio.to_thread(_memory_of, session, endpoint)
            for endpoint in session.settings.endpoints
        ]
    )


def _memory_of(session: Session, endpoint: str) -> int:
    try:
        found = METRIC.search(http_get(session.settings, endpoint, "/metrics"))
    except OSError, http.client.HTTPException:
        return 0  # unknown
    return int(float(found[1])) if found else 0
