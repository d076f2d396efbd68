"""`kvorum keys busy`: which keys are read and written most, and by whom."""

from __future__ import annotations

from collections.abc import Sequence

from kvorum.cli.kvorum.commands.keys.key_format import columns, shown
from kvorum.cli.kvorum.runner import Operation, connection_flags, run_operation
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.pflag import INT64
from kvorum.errors import ConfigError
from kvorum.golang.quote import to_bytes
from kvorum.ops.keys.busy import Found, find_busiest

SECONDS_MAX = 60


@command(
    "busy",
    "[PREFIX]",
    "Show which keys, folders and clients are busiest, by looking on for some seconds",
    """\
Members of Kvorum tell what is read and written, and by whom; with users, only root may ask. With
stock members in the cluster, only writes are seen. The numbers are estimates. Watches, and lists \
in pieces, do not count.
""",
)
@flag("seconds", INT64, 5, "look on for so long  [default: 5]")
@flag("limit", INT64, 10, "show so many of each  [default: 10]")
@connection_flags
def busy(call: Call) -> None:
    run_operation(call, _busy)


async def _busy(operation: Operation) -> None:
    call = operation.call
    seconds, limit = call.number("seconds"), call.number("limit")
    if not 1 <= seconds <= SECONDS_MAX:
        raise ConfigError(f"--seconds must be from 1 to {SECONDS_MAX}")
    if limit < 1:
        raise ConfigError("--limit must be at least 1")
    if len(call.words) > 1:
        raise ConfigError("give one prefix, or none for all keys")
    prefix = to_bytes(call.words[0]) if call.words else b""
    operation.say(f"looking on for {seconds} s")
    found = await find_busiest(operation.client, prefix, seconds)
    if found.writes_only:
        operation.say("stock members do not tell what is read, nor by whom: these are the writes")
    parts = {"keys": found.keys, "folders": found.folders, "clients": found.clients}
    document = {
        name: [
            {"name": shown(one.name), "reads": one.reads, "writes": one.writes}
            for one in part[:limit]
        ]
        for name, part in parts.items()
    }
    tables = [_table(name, part[:limit], seconds) for name, part in parts.items() if part]
    operation.result(
        {"seconds": seconds, "writes_only": found.writes_only, **document},
        "\n\n".join(tables) or "nobody reads or writes these keys",
    )


def _table(name: str, part: Sequence[Found], seconds: int) -> str:
    rows = [("READS/S", "WRITES/S", name.upper())]
    rows += [
        (f"{one.reads / seconds:.1f}", f"{one.writes / seconds:.1f}", shown(one.name) or '""')
        for one in part
    ]
    return "\n".join(columns(rows))
