"""`kvorum keys undelete`: bring back deleted keys, or a Kubernetes namespace."""

import re
from functools import partial

from kvorum.cli.kvorum.commands.keys.batch_report import BatchReport
from kvorum.cli.kvorum.commands.keys.key_format import single_argument
from kvorum.cli.kvorum.commands.keys.object_format import kubernetes_flag, show_secrets_flag
from kvorum.cli.kvorum.commands.keys.restoring import (
    Planner,
    Restorer,
    restore_checks_flag,
    selection_of,
    without_lease_flag,
)
from kvorum.cli.kvorum.commands.keys.store_flags import (
    has_point,
    is_given,
    open_history,
    reject_together,
    revision_of,
    search_limit,
    since_flag,
    since_ms,
    store_flags,
    time_flag,
)
from kvorum.cli.kvorum.reporting import Outcome
from kvorum.cli.kvorum.root import KEYS
from kvorum.cli.kvorum.runner import Operation, connection_flags, dry_run_flag, run_operation
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, INT64, STRING
from kvorum.errors import ConfigError
from kvorum.golang.quote import to_bytes
from kvorum.ops.backup.catalog.layout import format_time
from kvorum.ops.keys.batches import Skip
from kvorum.ops.keys.history_reader import History, in_thread
from kvorum.ops.keys.kubernetes_namespace import (
    EVENT,
    Namespace,
    describe_jobs,
    find_last_revision,
    find_lost_volumes,
    read_namespace,
    require_not_terminating,
)
from kvorum.ops.keys.kubernetes_restore import may_be_parent
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.reader import FIRST_REVISION, oldest_revision
from kvorum.ops.keys.rollback import USE_STORE
from kvorum.ops.keys.sealed import SealedFile, SealedKeys
from kvorum.ops.keys.undelete import (
    find_deleted_by,
    find_deleted_since,
    find_last_value,
    find_state,
    plan_undelete,
)
from kvorum.ops.output import pluralize
from kvorum.proto.ranges import prefix_range

ETCD_PREFIX = "/registry"


@KEYS.command(
    "undelete",
    "KEY",
    f"""\
It only creates missing keys, so it can be repeated. They return in one transaction, or in batches
if they do not fit. If some remain missing, it says which and exits with 1.

  kvorum keys undelete /config/app
  kvorum keys undelete /config/ --prefix --store=backups --since=72h
  kvorum keys undelete --namespace=shop --store=s3://backups/etcd --age-identity=key.txt

Keys that were deleted before the last compaction need --store. After a compaction, --prefix cannot
tell without it whether there are any. If it finds none to restore, it therefore exits with 4.

With --kubernetes an object is restored as it was before its deletion began, with its namespace, and
without deleted owners. With --namespace, KEY is the API server's --etcd-prefix, by default
{ETCD_PREFIX}.
""",
)
@flag("prefix", BOOL, False, "restore all deleted keys that start with KEY")
@flag("namespace", STRING, "", "restore this namespace as it was before its deletion began")
@flag("revision", INT64, 0, "restore only what this revision deleted, with the values it had then")
@flag("to-revision", INT64, 0, "restore the missing keys that this revision had, with those values")
@time_flag("to")
@since_flag("  [default: until it is found]")
@store_flags
@without_lease_flag
@kubernetes_flag
@show_secrets_flag
@restore_checks_flag
@dry_run_flag
@connection_flags
def undelete(call: Context) -> None:
    run_operation(call, _undelete)


async def _undelete(operation: Operation) -> None:
    call = operation.call
    if is_given(call, "revision") and call.get_int("revision") <= FIRST_REVISION:
        raise ConfigError(f"--revision must be at least {FIRST_REVISION + 1}")
    if is_given(call, "to-revision") and call.get_int("to-revision") < FIRST_REVISION:
        raise ConfigError(f"--to-revision must be at least {FIRST_REVISION}")
    reject_together(call, "revision", "to-revision", "to-time", "since", "namespace")
    reject_together(call, "since", "to-revision", "to-time")
    reject_together(call, "namespace", "prefix")
    if is_given(call, "namespace"):
        await _undelete_namespace(operation, _namespace_of(call))
        return
    is_prefix, is_point = (
        call.get_bool("prefix"),
        is_given(call, "revision") or has_point(call, "to"),
    )
    is_everything = is_point and is_prefix and list(call.args) == [""]
    key = b"" if is_everything else single_argument(call, "`kvorum keys undelete KEY`")
    keys = prefix_range(key) if is_prefix else (key, b"")
    await operation.require_one_cluster()
    async with open_history(operation, keys, selection_of(call, keys)) as history:
        restorer, end = Restorer(operation, history), 0
        with SealedFile() as file:
            found = SealedKeys(file)
            if revision := call.get_int("revision"):
                await find_deleted_by(history, keys, revision, found)
            elif revision := await revision_of(operation, history, "to"):
                await find_state(history, keys, revision, found)
            elif is_prefix:
                end = await _find_by_prefix(operation, history, keys, found, restorer.report)
            else:
                await _find_key(operation, history, key, found, restorer.report)
            await restorer.write(_planner(operation), found)
    _finish(restorer.report)
    # A compaction leaves no trace of a deleted key. A single key is either found or refused.
    if end and not (restorer.report.counts.total() or restorer.report.skips):
        raise CommandError(Outcome.NOT_CHECKED, None)


async def _find_key(
    operation: Operation, history: History, key: bytes, found: SealedKeys, report: BatchReport
) -> None:
    client, since = operation.client, await search_limit(operation, history)
    if not (await client.kv.get(key, count_only=True)).count:
        revision, value = await find_last_value(history, key, since)
        await _report_point(operation, history, revision)
        found.add(value)
    oldest = await oldest_revision(client, (key, b""))
    report.fields["compact_revision"] = oldest if oldest > FIRST_REVISION else 0


async def _find_by_prefix(
    operation: Operation, history: History, keys: Range, found: SealedKeys, report: BatchReport
) -> int:
    """Return the revision at which the history has ended too early; 0 if it has not."""
    archive, since, is_cut = history.archive, 0, False
    if archive and is_given(operation.call, "since"):
        time_ms, first = since_ms(operation.call), archive.first_backup
        is_cut = time_ms < first.time_ms  # that backup's own revisions have no times
        time_ms = max(time_ms, first.time_ms)
        since = await in_thread(archive.revision_at, time_ms, "--since")
        operation.report_progress(f"searching back to {format_time(time_ms)}, revision {since}")
    elif archive and archive.is_foreign and not archive.is_file:
        since = archive.newest
    elif archive and not archive.is_file:  # which, like the cluster, ends at one compaction
        raise ConfigError(
            "with --store, --prefix needs --since, --revision, --to-time or --to-revision:"
            " otherwise it would restore every key that was ever deleted on purpose"
        )
    end = await find_deleted_since(history, keys, since, found) or (since if is_cut else 0)
    report.fields["compact_revision"] = end
    if end and archive:
        report.note(
            f"the backups begin at revision {end}: keys that were deleted up to there are not "
            "restored"
        )
    elif end:
        report.note(
            f"the history is compacted at revision {end}: keys that were deleted up to there are "
            f"not restored, and are only in backups; {USE_STORE}"
        )
    return end


def _namespace_of(call: Context) -> Namespace:
    name, root = call.get_str("namespace"), call.args[0] if call.args else ETCD_PREFIX
    if not re.fullmatch(r"[a-z0-9-]+", name):
        raise ConfigError("--namespace must be a name of lower-case letters, digits and hyphens")
    if len(call.args) > 1 or not re.fullmatch(r"/[^/]+/?", root):
        raise ConfigError(f"with --namespace, KEY is the API server's prefix, like {ETCD_PREFIX}")
    return Namespace(to_bytes(root.rstrip("/") + "/"), name.encode())


async def _undelete_namespace(operation: Operation, namespace: Namespace) -> None:
    client, keys = operation.client, prefix_range(namespace.root)
    await operation.require_one_cluster()
    await require_not_terminating(client, namespace)

    def is_selected(key: bytes) -> bool:
        return namespace.has(key) or may_be_parent(key)

    async with open_history(operation, keys, is_selected) as history:
        if not (revision := await revision_of(operation, history, "to")):
            since = await search_limit(operation, history)
            revision = await find_last_revision(history, namespace, since)
            await _report_point(operation, history, revision)
        objects, left_out = await read_namespace(history, namespace, revision)
        await require_not_terminating(client, namespace)  # the search may have taken minutes
        restorer = Restorer(operation, history)
        changes = await restorer.write(_planner(operation), objects)
    report = restorer.report
    report.fields["left_out"] = {format_key(key): left_out[key] for key in sorted(left_out)}
    for key, reason in sorted(left_out.items()):
        if reason != EVENT:
            operation.report_progress(f"left out: {format_key(key)}: {reason}")
    if count := sum(reason == EVENT for reason in left_out.values()):
        operation.report_progress(f"left out: {pluralize(count, 'Event')}")
    for note in describe_jobs(changes):
        report.note(note)
    for loss in await find_lost_volumes(client, changes):
        report.add_loss(loss)
    _finish(report)


async def _report_point(operation: Operation, history: History, revision: int) -> None:
    """Say what a search has chosen. The cluster's own history is recent, and has no times."""
    if (archive := history.archive) is None:
        return
    time_ms = await in_thread(archive.time_of, revision + 1)
    when = f", before the deletion at {format_time(time_ms)}" if time_ms else ""
    if revision == history.named_revision:
        when = ", the last of this backup"
    operation.report_progress(f"restoring the state of revision {revision}{when}")


def _planner(operation: Operation) -> Planner:
    without_lease = operation.call.get_bool("without-lease")
    return partial(plan_undelete, operation.client, without_lease=without_lease)


def _finish(report: BatchReport) -> None:
    report.finish(only_puts=False)
    report.require_all("restored", (Skip.NEWER,))
