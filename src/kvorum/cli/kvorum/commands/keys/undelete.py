"""`kvorum keys undelete`: bring back deleted keys, or a Kubernetes namespace.

A selection's `point` is the revision of --to-revision or --to-time, or 0. An archive is the opened
--store; it is foreign if its revisions are not the cluster's. `named_revision` is the last revision
of a foreign archive or a snapshot file, and otherwise 0.
"""

import re
from contextlib import suppress
from dataclasses import replace

from kvorum.cli.kvorum.commands.keys.key_format import same_command, single_argument
from kvorum.cli.kvorum.commands.keys.object_format import kubernetes_flag, show_secrets_flag
from kvorum.cli.kvorum.commands.keys.restoring import (
    Restorer,
    needed_keys,
    restore_checks_flag,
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
from kvorum.golang.quote import quote, to_bytes
from kvorum.ops.backup.catalog.layout import format_time
from kvorum.ops.keys.batches import Skip
from kvorum.ops.keys.deletions import format_revisions
from kvorum.ops.keys.history_reader import History, in_thread
from kvorum.ops.keys.kubernetes import (
    field_at,
    finished_at,
    is_object,
    is_terminating,
    parse_object,
    split_key,
)
from kvorum.ops.keys.kubernetes_causes import EVENT, Undo, find_terminating, plan_objects
from kvorum.ops.keys.kubernetes_roots import add_roots
from kvorum.ops.keys.kubernetes_volumes import find_lost_volumes
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.reader import FIRST_REVISION, oldest_revision
from kvorum.ops.keys.rollback import USE_STORE, explaining_revisions
from kvorum.ops.keys.sealed import SealedFile, SealedKeys
from kvorum.ops.keys.undelete import Selection, find_deleted, plan_undelete
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.operation.output import pluralize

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

A Kubernetes object returns as it was before its deletion began, with what that deletion caused: the
contents of a namespace or a definition, and dependents. With --namespace, KEY is the API server's
--etcd-prefix, by default {ETCD_PREFIX}. `kvorum keys deletions` lists values for --revision.
""",
)
@flag("prefix", BOOL, False, "restore all deleted keys that start with KEY")
@flag("namespace", STRING, "", "restore this namespace, or with --revision what was deleted in it")
@flag("revision", STRING, "", "restore only what these revisions deleted, e.g. 267,379-381")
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
    call, client, selection = operation.call, operation.client, _selection_of(operation.call)
    is_needed = await needed_keys(operation, selection)
    await _require_not_terminating(operation, selection)
    async with open_history(operation, selection.keys, is_needed) as history:
        restorer, undo = Restorer(operation, history, overwrites=False), Undo()
        without_lease = call.get_bool("without-lease")
        with SealedFile() as file:
            found = SealedKeys(file)
            selection = replace(selection, point=await revision_of(operation, history, "to"))
            deleted, end = await _select(operation, history, selection, found)
            objects = await restorer.find_objects(found)
            named = set(objects)
            if selection.is_prefix and not selection.revisions:
                named = await restorer.named(selection.key, objects)
            undo.point = min(deleted.values(), default=1) - 1
            undo.values = [objects[key] for key in sorted(named)]
            if named and (restorer.adjusts or selection.namespace):
                async with explaining_revisions(history, selection.keys, undo.point, last=0):
                    undo = await plan_objects(history, selection, [(k, deleted[k]) for k in named])
                if note := _decide_doubts(operation, history, selection, undo):
                    restorer.report.note(note)
                await _require_not_terminating(operation, selection)  # the search may be long
            await _report_search(operation, history, selection, restorer, undo.point, end)
            planned = plan_undelete(client, undo.values, without_lease=without_lease)
            await restorer.prepare(planned, undo.point)
            plain = (kv for kv in found if kv.key not in objects)
            # Report re-created keys only at a chosen point: a search finds every re-taken lock.
            names_newer = bool(selection.point or selection.revisions or history.named_revision)
            await restorer.write_keys(
                plan_undelete(client, plain, without_lease=without_lease, names_newer=names_newer)
            )
            await restorer.write_objects()
    await _report_objects(operation, selection, restorer, undo)
    restorer.finish("restored", (Skip.NEWER,))
    # A compaction leaves no trace of a deleted key. A single key is either found or refused.
    if end and not restorer.report.counts.total() and restorer.report.skips.keys() <= {Skip.NEWER}:
        raise CommandError(Outcome.NOT_CHECKED, text=None)


def _selection_of(call: Context) -> Selection:
    if is_given(call, "to-revision") and call.get_int("to-revision") < FIRST_REVISION:
        raise ConfigError(f"--to-revision must be at least {FIRST_REVISION}")
    reject_together(call, "revision", "to-revision", "to-time", "since")
    reject_together(call, "since", "to-revision", "to-time")
    reject_together(call, "namespace", "prefix")
    spans = call.get_str("revision").split(",") if is_given(call, "revision") else []
    revisions = [_parse_span(text) for text in spans]
    if is_given(call, "namespace"):
        return replace(namespace_selection(call), revisions=revisions)
    is_prefix = call.get_bool("prefix")
    is_everything = is_prefix and list(call.args) == [""] and (revisions or has_point(call, "to"))
    key = b"" if is_everything else single_argument(call, "`kvorum keys undelete KEY`")
    return Selection(key=key, is_prefix=is_prefix, revisions=revisions)


def _parse_span(text: str) -> range:
    match = re.fullmatch(r"([0-9]{1,18})(?:-([0-9]{1,18}))?", text)
    if not (match and FIRST_REVISION < int(match[1]) <= int(match[2] or match[1])):
        raise ConfigError(f"--revision must be at least {FIRST_REVISION + 1}, or like 267,379-381")
    return range(int(match[1]), int(match[2] or match[1]) + 1)


def namespace_selection(call: Context) -> Selection:
    name, root = call.get_str("namespace"), call.args[0] if call.args else ETCD_PREFIX
    if not re.fullmatch(r"[a-z0-9-]+", name):
        raise ConfigError("--namespace must be a name of lower-case letters, digits and hyphens")
    if len(call.args) > 1 or not re.fullmatch(r"(/[^/]+)+/?", root):
        raise ConfigError(f"with --namespace, KEY is the API server's prefix, like {ETCD_PREFIX}")
    add_roots([key := to_bytes(root.rstrip("/") + "/")])
    return Selection(key=key, namespace=name.encode())


async def _require_not_terminating(operation: Operation, selection: Selection) -> None:
    for kv in (
        [] if selection.is_prefix else (await operation.client.kv.get(selection.main_key)).kvs
    ):
        if is_object(kv) and is_terminating(parse_object(kv.value)):
            instead = "wait until it is gone, and run the command again"
            raise RefusedError(f"{quote(kv.key)} is still being deleted", instead)


async def _select(
    operation: Operation, history: History, selection: Selection, found: SealedKeys
) -> tuple[dict[bytes, int], int]:
    """Add the deleted keys' last values to `found`, searching as far back as the flags allow.

    Return the revision that has deleted each key, and the one at which the history has ended too
    early for the search, or 0.
    """
    archive, since, is_cut = history.archive, 0, False
    if selection.point or selection.revisions:
        pass  # nothing is searched for
    elif not selection.is_prefix:
        selection = replace(selection, since=await search_limit(operation, history))
        if not selection.namespace and (live := (await history.client.kv.get(selection.key)).kvs):
            with suppress(RefusedError):  # an interrupted run may have restored only the owner
                if is_object(live[0]):
                    return await find_deleted(history, selection, found)
            return {}, 0  # the key exists
        since = selection.since
    elif archive and is_given(operation.call, "since"):
        time_ms, first = since_ms(operation.call), archive.first_backup
        is_cut = time_ms < first.time_ms  # that backup's own revisions have no times
        time_ms = max(time_ms, first.time_ms)
        since = await in_thread(archive.revision_at, time_ms, "--since")
        operation.report_progress(f"searching back to {format_time(time_ms)}, revision {since}")
    elif archive and archive.is_foreign and not archive.is_file:
        since = archive.newest
    elif archive and not archive.is_file:  # a file, like the cluster, ends at one compaction
        raise ConfigError(
            "with --store, --prefix needs --since, --revision, --to-time or --to-revision:"
            " otherwise it would restore every key that was ever deleted on purpose"
        )
    deleted, end = await find_deleted(history, replace(selection, since=since), found)
    return deleted, end or (since if is_cut else 0)


def _decide_doubts(operation: Operation, history: History, selection: Selection, undo: Undo) -> str:
    """Handle `undo.doubts`: missing objects that the same incident may have deleted.

    Refuse, unless the user has chosen revisions, a point or a snapshot file. In that case, add them
    to `undo.left_out`, and return a note on how to restore them, or "".
    """
    chosen, doubted = ([one.revision for one in some] for some in (undo.selected, undo.doubts))
    both, alone = (
        same_command(operation, "undelete", f"--revision={format_revisions(revisions)}")
        for revisions in (chosen + doubted, chosen)
    )
    is_point = selection.point or history.named_revision + 1 in chosen
    if doubted and not (selection.revisions or is_point):
        raise RefusedError(
            "these were deleted at about the same time, and would stay missing:"
            + "".join(f"\n  {one.revision}  {format_key(one.key)}" for one in undo.doubts),
            f"to restore them too:\n  {both}\nor to leave them:\n  {alone}",
        )
    for one in undo.doubts:
        undo.left_out[one.key] = f"revision {one.revision} deleted it, at about the same time"
    return (
        f"to restore those of about the same time too:\n  {both}"
        if doubted and not is_point
        else ""
    )


async def _report_search(
    operation: Operation,
    history: History,
    selection: Selection,
    restorer: Restorer,
    point: int,
    end: int,
) -> None:
    """Report `point`, the revision that is restored, and `end`, which `_select` has returned."""
    report = restorer.report
    if selection.point or selection.revisions:
        if point < selection.point:
            report.note(f"a deletion was under way, so its objects are those of revision {point}")
        return
    if not selection.is_prefix:
        oldest = await oldest_revision(history.client, selection.keys)
        report.fields["compact_revision"] = oldest if oldest > FIRST_REVISION else 0
        if history.archive and point:  # the cluster's history has no times
            time_ms = await history.time_of(point + 1)
            when = f", before the deletion at {format_time(time_ms)}" if time_ms else ""
            when = ", the last of this backup" if point == history.named_revision else when
            operation.report_progress(f"restoring the state of revision {point}{when}")
        return
    report.fields["compact_revision"] = end
    rest = "keys that were deleted up to there are not restored"
    if end and history.archive:
        report.note(f"the backups begin at revision {end}: {rest}")
    elif end:
        rest += f", and are only in backups; {USE_STORE}"
        report.note(f"the history is compacted at revision {end}: {rest}")


async def _report_objects(
    operation: Operation, selection: Selection, restorer: Restorer, undo: Undo
) -> None:
    report, left_out = restorer.report, dict(sorted(undo.left_out.items()))
    if left_out or selection.namespace:
        report.fields["left_out"] = {format_key(key): why for key, why in left_out.items()}
    for key, reason in left_out.items():
        if reason != EVENT:
            operation.report_progress(f"left out: {format_key(key)}: {reason}")
    if count := sum(reason == EVENT for reason in left_out.values()):
        operation.report_progress(f"left out: {pluralize(count, 'Event')}")
    for kv in (one.after for one in restorer.changes if one.after):
        job = parse_object(kv.value) if split_key(kv.key)[0] == b"jobs" else None
        if job and not finished_at(job) and not field_at(job, "spec", "suspend"):
            report.note(f"{quote(kv.key)}: this Job had not finished, and starts a new Pod")
    for loss in await find_lost_volumes(operation.client, undo.values, undo.point):
        report.add_loss(loss)
    for key in await find_terminating(operation.client, selection, undo):
        report.add_loss(f"{quote(key)}: it is still being deleted; undelete it when it is gone")
    restorer.needs_restart |= undo.has_dependents
