"""`kvorum keys rollback --from-copy`."""

from __future__ import annotations

from collections import Counter

from kvorum.cli.kvorum.commands.keys.inspect import format_difference
from kvorum.cli.kvorum.commands.keys.key_format import key_document, prefix_of
from kvorum.cli.kvorum.commands.keys.object_format import ObjectFormatter
from kvorum.cli.kvorum.runner import Operation
from kvorum.errors import ConfigError
from kvorum.ops.errors import OperationError
from kvorum.ops.keys.copy_back import Batch, Skip, copy_back
from kvorum.ops.keys.kubernetes import parse_object
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.rollback import count_changes
from kvorum.ops.output import pluralize, with_legacy_fields


async def roll_back_from_copy(operation: Operation) -> None:
    call, client = operation.call, operation.client
    if not call.get_str("from-copy"):
        raise ConfigError("--from-copy must not be empty")
    for name in ("from-revision", "without-lease"):
        if name in call.flag_set.changed:
            raise ConfigError(f"--{name} cannot be combined with --from-copy")
    report, keys, revision = _Report(operation), prefix_of(call), call.get_int("to-revision")
    async with client.at(call.get_str("from-copy")) as copy:
        try:
            async for batch in copy_back(client, copy, keys, revision, dry_run=operation.dry_run):
                report.add(batch)
        except BaseException:
            if report.revision:
                operation.report_progress("only some keys are copied; run the same command again")
            raise
    report.finish()


class _Report:
    """Prints each batch at once. Only JSON output keeps the keys in memory."""

    def __init__(self, operation: Operation) -> None:
        self._operation = operation
        self.revision = 0
        self._counts, self._skips = Counter(count_changes([])), Counter[Skip]()
        self._lists: dict[str, list[object]] = {"changes": [], "skipped": [], "notes": []}
        self._to_json, self._show = key_document, format_difference
        if operation.call.get_bool("kubernetes"):
            objects = ObjectFormatter(operation.call)
            self._to_json, self._show = objects.document_of, objects.difference

    def add(self, batch: Batch) -> None:
        report, to_json = self._operation.report_progress, self._to_json
        kept = batch.changes if self._operation.call.get_str("output") == "json" else ()
        if batch.skip:
            self._skips[batch.skip] += 1
            report(f"skipped: {format_key(batch.changes[0].key)}: {batch.skip.value}")
            self._lists["skipped"] += (to_json(change.after) for change in kept)
            return
        values = (change.after.value for change in batch.changes if change.after)
        if not self._lists["notes"] and any(map(parse_object, values)):
            note = "objects from a copy are not adjusted, so copy their namespaces and owners first"
            self._lists["notes"].append(note)
            report(f"note: {note}")
        self.revision = batch.revision
        self._counts.update(count_changes(batch.changes))
        report("\n".join(map(self._show, batch.changes)))
        self._lists["changes"] += (
            {"before": to_json(change.before), "after": to_json(change.after)} for change in kept
        )

    def finish(self) -> None:
        counts, skipped = self._counts, self._skips.total()
        text = f"{counts['created']} created, {counts['changed']} changed, {skipped} skipped"
        if self._operation.dry_run:
            text = f"would be: {text}"
        elif self.revision:
            text += f", up to revision {self.revision}"
        document = {**counts, "revision": self.revision, **self._lists}
        self._operation.result(with_legacy_fields(document, skipped="left_out"), text)
        if (failed := skipped - self._skips[Skip.LEASE]) and not self._operation.dry_run:
            again = ". Another run overwrites what was written during this one"
            raise OperationError(
                f"{pluralize(failed, 'key')} could not be copied; see the lines with `skipped`"
                + (again if self._skips[Skip.CONFLICT] else "")
            )
