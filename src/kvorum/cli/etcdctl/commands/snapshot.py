"""`etcdctl snapshot save`.

As in stock, there is no timeout unless --command-timeout or its variable is set; it then covers the
whole download. Log lines and texts are stock's, and every failure exits with code 5.
"""

from contextlib import aclosing
from time import monotonic
from typing import Final

from kvorum.cli.etcdctl.commands.snapshot_file import SnapshotFile
from kvorum.cli.etcdctl.connection_errors import describe_attempt
from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.interrupts import cleanup_on_signal
from kvorum.cli.shared.log import LogLine, Stamp
from kvorum.cli.shared.progress import ProgressBar
from kvorum.cli.shared.stdio import write_error, write_text
from kvorum.client import ConnectDeadlineError, describe
from kvorum.errors import WireError
from kvorum.golang.text import format_size
from kvorum.ops.status.connection_errors import reason_of

_CLIENT: Final = "client"
_UNITS: Final = ((3600, "hour"), (60, "minute"), (1, "second"))


@command("save", "FILE", "Save a snapshot (backup) of one member's database to a file")
def save(call: Context) -> None:
    if len(call.args) != 1:
        raise bad_args("snapshot save expects one argument")

    async def body(session: Session) -> None:
        endpoints = session.settings.endpoints
        if len(endpoints) != 1:
            raise CommandError(
                Exit.INTERRUPTED,
                "snapshot must be requested to one selected node, not multiple"
                f" [{' '.join(endpoints)}]",
            )
        has_limit = "command-timeout" in call.flag_set.changed
        timeout_s = session.timeout_s if has_limit else None
        with SnapshotFile(call.args[0]) as file:
            version = await _save(session, file, timeout_s)
        write_text(f"Snapshot saved at {file.name}\n")
        if version:
            write_text(f"Server version {version}\n")

    with cleanup_on_signal():
        run(call, body)


async def _save(session: Session, file: SnapshotFile, timeout_s: float | None) -> str:
    """Download the snapshot and return its storage version (empty before 3.6)."""
    (endpoint,) = session.settings.endpoints
    _log(68, "created temporary db file", path=file.part_name)
    begin_s = monotonic()
    total_bytes, version = 0, ""
    parts = session.client.maintenance.snapshot(timeout_s=timeout_s)
    try:
        with ProgressBar("Saving") as bar:
            async with aclosing(parts):
                async for part in parts:
                    if not total_bytes:
                        total_bytes = len(part.blob) + part.remaining_bytes
                        _log(211, "opened snapshot stream; downloading", logger=_CLIENT)
                        _log(76, "fetching snapshot", endpoint=endpoint)
                    version = part.version or version
                    file.write(part.blob)
                    bar.report(min(file.size_bytes, total_bytes), total_bytes)
    except WireError as error:
        if isinstance(error, ConnectDeadlineError):  # its text names only the deadline
            cause = {"error": describe_attempt(error), "cause": reason_of(error)}
            _log(208, "failed to open snapshot stream", level="warn", logger=_CLIENT, **cause)
        raise CommandError(Exit.INTERRUPTED, describe(error)) from error
    _log(219, "completed snapshot read; closing", logger=_CLIENT)
    file.finish()
    _log(
        91,
        "fetched snapshot",
        endpoint=endpoint,
        size=format_size(file.size_bytes),
        took=_how_long(monotonic() - begin_s),
        **({"etcd-version": version} if version else {}),
    )
    _log(100, "saved", path=file.name)
    return version


def _log(
    line_number: int, message: str, *, level: str = "info", logger: str = "", **fields: str
) -> None:
    """Write a log line of stock etcdctl. `line_number` is that of its `caller` in stock's Go."""
    place = "v3/maintenance.go" if logger else "snapshot/v3_snapshot.go"
    line = LogLine(level, Stamp.SECONDS, logger=logger, caller=f"{place}:{line_number}")
    line.add("msg", message)
    for name, value in fields.items():
        line.add(name, value)
    write_error(line.text())


def _how_long(seconds: float) -> str:
    """Format an elapsed time as stock does: `now`, `1 second ago`, `5 minutes ago`.

    Source: dustin/go-humanize, Time.
    """
    for size_s, name in _UNITS:
        count = int(seconds // size_s)
        if count:
            return f"1 {name} ago" if count == 1 else f"{count} {name}s ago"
    return "now"
