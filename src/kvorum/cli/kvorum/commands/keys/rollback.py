"""`kvorum keys rollback` and `undelete`: bring back what keys were."""

from __future__ import annotations

import os

from kvorum.cli.kvorum.commands.keys.inspect import text_of
from kvorum.cli.kvorum.commands.keys.key_format import document_of, only_word, prefix_of, shown
from kvorum.cli.kvorum.commands.keys.object_format import (
    ObjectText,
    kubernetes_flag,
    show_secrets_flag,
)
from kvorum.cli.kvorum.runner import (
    Operation,
    connection_flags,
    dry_run_flag,
    run_operation,
)
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.pflag import BOOL, INT64
from kvorum.errors import ConfigError
from kvorum.golang.quote import to_bytes
from kvorum.ops.cluster_status import look
from kvorum.ops.keys.kubernetes import parse_object
from kvorum.ops.keys.kubernetes_restore import make_lasting
from kvorum.ops.keys.rollback import (
    OPS_MAX,
    Plan,
    carry_out,
    counts_of,
    plan_rollback,
    plan_undelete,
)
from kvorum.proto.ranges import prefix_range
from kvorum.proto.versions import Version

without_lease_flag = flag(
    "without-lease",
    BOOL,
    False,
    "bring back keys whose lease has ended too; they stay until somebody deletes them",
)


@command(
    "rollback",
    "PREFIX",
    "Make all keys with a prefix what they were at a revision",
    """\
One transaction does it, or nothing if somebody writes to these keys at the same time. It is a new
revision, so it can be taken back in the same way. --dry-run shows what would change.

  kvorum keys rollback /config/ --to-revision=1200 --dry-run
""",
)
@flag("to-revision", INT64, 0, "when they were well", required=True)
@flag("from-revision", INT64, 0, "undo only the changes up to this revision  [default: all]")
@without_lease_flag
@kubernetes_flag
@show_secrets_flag
@dry_run_flag
@connection_flags
def rollback(call: Call) -> None:
    run_operation(call, _rollback)


async def _rollback(operation: Operation) -> None:
    call = operation.call
    if len(call.words) != 1:
        raise ConfigError('say which keys: `kvorum keys rollback PREFIX`; "" stands for all')
    revision = call.number("to-revision")
    if revision < 1:
        raise ConfigError("--to-revision must be at least 1")
    from_revision = call.number("from-revision")
    if "from-revision" in call.flag_set.changed and from_revision <= revision:
        raise ConfigError("--from-revision must be greater than --to-revision")
    await _require_one_cluster(operation)
    plan = await plan_rollback(
        operation.client,
        prefix_of(call),
        revision,
        from_revision=from_revision,
        without_lease=call.on("without-lease"),
    )
    await _finish(operation, plan, guard_range=not from_revision)


@command(
    "undelete",
    "KEY",
    "Bring back a deleted key with its last value",
    """\
One transaction does it, or nothing. What exists is not touched. With --kubernetes an object comes
back as it was before its deletion began, with its namespace, and without owners that are gone.
""",
)
@flag("prefix", BOOL, False, "all deleted keys that begin with KEY")
@without_lease_flag
@kubernetes_flag
@show_secrets_flag
@dry_run_flag
@connection_flags
def undelete(call: Call) -> None:
    run_operation(call, _undelete)


async def _undelete(operation: Operation) -> None:
    call = operation.call
    key = only_word(call, "which key: `kvorum keys undelete KEY`")
    keys = prefix_range(key) if call.on("prefix") else (key, b"")
    await _require_one_cluster(operation)
    plan = await plan_undelete(operation.client, keys, without_lease=call.on("without-lease"))
    await _finish(operation, plan, guard_range=False)


async def _require_one_cluster(operation: Operation) -> None:
    if len(operation.client.endpoints) > 1:
        (await look(operation.client)).require_one_cluster()


async def _finish(operation: Operation, plan: Plan, *, guard_range: bool) -> None:
    """Show the plan, carry it out, tell how to take it back."""
    call, tell, show = operation.call, document_of, text_of
    if call.on("kubernetes"):
        objects = ObjectText(call)
        tell, show = objects.document_of, objects.difference
        plan = await make_lasting(operation.client, plan)
    elif any(one.after is not None and parse_object(one.after.value) for one in plan.changes):
        operation.say("note: Kubernetes may delete these objects again; see --kubernetes")
    for change in plan.changes:
        operation.say(show(change))
    for note in plan.notes:
        operation.say(f"note: {note}")
    for one in plan.left_out:
        operation.say(f"left out: {shown(one.key)}: its lease has ended; see --without-lease")
    if plan.changes and (guard_range or len(plan.changes) > OPS_MAX):
        # etcd 3.2 ignores the end of a compared range, and has no nested transactions.
        instead = f"give --from-revision, or a longer prefix: up to {OPS_MAX} keys work"
        view = await look(operation.client)
        view.require_version("a transaction that guards a prefix", Version(3, 3), instead)
    counts = counts_of(plan.changes)
    text = ", ".join(f"{count} {what}" for what, count in counts.items())
    revision = 0
    if not plan.changes:
        text = "nothing to change"
    elif operation.dry_run:
        text = f"would be: {text}"
    else:
        revision = await carry_out(operation.client, plan, guard_range=guard_range)
        # A restored namespace lies outside of the keys that were asked for.
        changed = [to_bytes(call.words[0]), *(one.key for one in plan.changes)]
        key = os.fsdecode(os.path.commonprefix(changed))  # noqa: RUF071 - keys, not paths
        flags = (f"--to-revision={revision - 1}", f"--from-revision={revision}")
        words = (*flags, "--", key) if key.startswith("-") else (key, *flags)
        again = operation.command_line("keys", "rollback", *words)
        text = f"{text}, in revision {revision}. To take it back: {again}"
    document = {
        **counts,
        "revision": revision,
        "changes": [{"before": tell(one.before), "after": tell(one.after)} for one in plan.changes],
        "left_out": [tell(one) for one in plan.left_out],
        "notes": list(plan.notes),
    }
    operation.result(document, text)
