"""`kvorum keys export` and `import`: keys as a JSON file, for git or for another cluster."""

import os
import signal
from contextlib import nullcontext

from kvorum.cli import die_of
from kvorum.cli.kvorum.commands.keys.batch_report import BatchReport
from kvorum.cli.kvorum.commands.keys.key_format import prefix_of
from kvorum.cli.kvorum.root import KEYS
from kvorum.cli.kvorum.runner import (
    Operation,
    client_flags,
    connection_flags,
    dry_run_flag,
    run_operation,
)
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.interrupts import interrupt_event
from kvorum.cli.shared.pflag import STRING
from kvorum.cli.shared.stdio import escape, stdin, write
from kvorum.errors import CompactedError, ConfigError
from kvorum.ops.keys.batches import Skip
from kvorum.ops.keys.export_file import FILE_BYTES_MAX, format_entry, parse_export
from kvorum.ops.keys.import_keys import import_keys
from kvorum.ops.keys.reader import read
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.operation.output import pluralize

WRITE_BYTES = 1 << 16
_LIMIT = f"{FILE_BYTES_MAX >> 20} MiB"


@KEYS.command(
    "export",
    "PREFIX",
    """\
The keys are those of one revision, sorted, one on each line. Only bytes that are not UTF-8 become
Base64. Keys with a lease belong to a running client, and are left out. "" selects all keys.

  kvorum keys export /config/ > config.json
""",
    args_count=1,
)
@client_flags
@flag("output", STRING, "json", "output: json", choices=("json",))
def export(call: Context) -> None:
    run_operation(call, _export)


async def _export(operation: Operation) -> None:
    client, keys = operation.client, prefix_of(operation.call)
    await operation.require_one_cluster()
    revision = (await client.kv.get(keys[0], count_only=True)).header.revision
    pending, count, leased_count, size_bytes = bytearray(b"["), 0, 0, 0
    try:
        async for kv in read(client, keys, revision):
            if kv.lease:
                leased_count += 1
                continue
            line = format_entry(kv.key, kv.value)
            pending += b",\n" if count else b"\n"
            pending += (line if line.isprintable() else escape(line)).encode()
            count += 1
            if len(pending) >= WRITE_BYTES:
                write(bytes(pending))
                size_bytes += len(pending)
                pending.clear()
    except CompactedError:
        raise OperationError(
            f"the export is incomplete, because revision {revision} was compacted; run it again"
        ) from None
    write(bytes(pending) + b"\n]\n")  # only now is it JSON, so that no part passes for the whole
    left_out = f"; left out {pluralize(leased_count, 'key')} with a lease" if leased_count else ""
    operation.report_progress(
        f"exported {pluralize(count, 'key')} of revision {revision}{left_out}"
    )
    if size_bytes + len(pending) > FILE_BYTES_MAX:
        operation.report_progress(f"warning: an import takes at most {_LIMIT}; use longer prefixes")


@KEYS.command(
    "import",
    "FILE",
    f"""\
It creates and overwrites keys in batches, deletes none, and skips those that have a lease in the
cluster. It checks the whole file first, which may have up to {_LIMIT}. - is standard input.

  kvorum keys import config.json --dry-run
""",
    args_count=1,
)
@dry_run_flag
@connection_flags
def import_(call: Context) -> None:
    run_operation(call, _import)


async def _import(operation: Operation) -> None:
    pairs = _read_file(operation.call.args[0])
    await operation.require_one_cluster()
    report = BatchReport(operation, "objects from a file are not adjusted for Kubernetes")
    try:
        # A signal waits for the batch in flight, so that the undo covers it.
        async with interrupt_event() as stop:
            batches = import_keys(operation.client, pairs, dry_run=operation.dry_run, stop=stop)
            async for batch in batches:
                report.add(batch)
    except BaseException as error:
        if report.undos:
            lines = ["only some keys are imported. Run the same command again, or to undo:"]
            operation.report_progress("\n  ".join(lines + report.undos))
        if isinstance(error, InterruptedError):
            die_of(signal.SIGINT)  # so that a shell's loop over files ends too
        raise
    report.finish(only_puts=True)
    report.require_all("imported", (Skip.LEASE,))


def _read_file(path: str) -> dict[bytes, bytes]:
    name = "standard input" if path == "-" else path
    try:
        with nullcontext(stdin()) if path == "-" else open(path, "rb") as file:
            is_too_large = path != "-" and os.fstat(file.fileno()).st_size > FILE_BYTES_MAX
            content = b"" if is_too_large else file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError(f"{name}: {(error.strerror or '').lower()}") from None
    if is_too_large or len(content) > FILE_BYTES_MAX:
        raise ConfigError(f"{name} is larger than {_LIMIT}; export several longer prefixes")
    return parse_export(content, name)
