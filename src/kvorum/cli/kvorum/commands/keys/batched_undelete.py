"""`kvorum keys undelete --in-batches`."""

from __future__ import annotations

from kvorum.cli.kvorum.commands.keys.batch_report import BatchReport
from kvorum.cli.kvorum.runner import Operation
from kvorum.errors import CompactedError
from kvorum.ops.errors import OperationError
from kvorum.ops.keys.batched_undelete import undelete_in_batches
from kvorum.ops.keys.batches import Skip
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.pager import Range
from kvorum.ops.output import pluralize


async def run_batched_undelete(operation: Operation, keys: Range, revision: int) -> None:
    note = "Kubernetes may delete these objects again, unless their namespaces and owners exist"
    report = BatchReport(operation, note)
    without_lease, dry_run = operation.call.get_bool("without-lease"), operation.dry_run
    try:
        async for batch in undelete_in_batches(
            operation.client, keys, revision, without_lease=without_lease, dry_run=dry_run
        ):
            report.add(batch)
    except BaseException as error:
        if report.revision:
            remedy = "run the same command again"
            if isinstance(error, CompactedError):
                remedy = "they are now only in backups; see `kvorum keys rollback --help`"
            operation.report_progress(
                f"the keys after {format_key(report.last_key)} may still be missing: {remedy}"
            )
        raise
    report.finish()
    if (missing := report.skips.total() - report.skips[Skip.NEWER]) and not dry_run:
        raise OperationError(
            f"{pluralize(missing, 'key')} could not be restored; see the lines with `skipped`. "
            "The command can be repeated"
        )
