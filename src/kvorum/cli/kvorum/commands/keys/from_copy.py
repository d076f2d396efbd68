"""`kvorum keys rollback --from-copy`."""

from __future__ import annotations

from kvorum.cli.kvorum.commands.keys.batch_report import BatchReport
from kvorum.cli.kvorum.commands.keys.key_format import prefix_of
from kvorum.cli.kvorum.runner import Operation
from kvorum.errors import ConfigError
from kvorum.ops.keys.copy_back import copy_back


async def roll_back_from_copy(operation: Operation) -> None:
    call, client = operation.call, operation.client
    if not call.get_str("from-copy"):
        raise ConfigError("--from-copy must not be empty")
    for name in ("from-revision", "without-lease"):
        if name in call.flag_set.changed:
            raise ConfigError(f"--{name} cannot be combined with --from-copy")
    note = "objects from a copy are not adjusted, so copy their namespaces and owners first"
    report = BatchReport(operation, note)
    keys, revision = prefix_of(call), call.get_int("to-revision")
    async with client.at(call.get_str("from-copy")) as copy:
        try:
            async for batch in copy_back(client, copy, keys, revision, dry_run=operation.dry_run):
                report.add(batch)
        except BaseException:
            if report.revision:
                operation.report_progress("only some keys are copied; run the same command again")
            raise
    report.finish()
    report.require_all("copied")
