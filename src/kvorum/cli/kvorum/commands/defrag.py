"""`kvorum defrag`: the flags, variables and rules of etcd-defrag, so that its CronJobs work.

Source: the README of ahrtr/etcd-defrag.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from kvorum.cli.etcdctl.root import ROOT as ETCDCTL
from kvorum.cli.kvorum.runner import (
    Operation,
    Outcome,
    connection_flags,
    dry_run_flag,
    run_operation,
)
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, DURATION, FLOAT, INT64, STRING, Flag, FlagError
from kvorum.cli.shared.program import version
from kvorum.errors import ConfigError
from kvorum.ops.defrag import Report, Turn, Wishes, defragment
from kvorum.rules.defrag import Rule

VARIABLES_PREFIX = "ETCD_DEFRAG_"
NS = 1_000_000_000

_MORE_CONNECTION_FLAGS = frozenset(
    {
        "discovery-srv",
        "discovery-srv-name",
        "insecure-discovery",
        "insecure-transport",
        "keepalive-time",
        "keepalive-timeout",
    }
)
_TIMEOUT = Flag(
    name="command-timeout",
    kind=DURATION,
    default=30 * NS,
    text="how long one member may take  [default: 30s]",
)

_TEXT = """\
One member at a time is defragmented, the leader last, and only while all others are healthy.

First the cluster is compacted to its current revision, as etcd-defrag does. That discards all \
history: watches, `kvorum keys rollback` and incremental backups cannot read older revisions any \
more. --keep-revisions keeps some of it, --compaction=false all.

--defrag-rule says which members are worth it:

  kvorum defrag --cluster --defrag-rule='dbQuotaUsage > 0.7 || dbSizeFree > 500*1024*1024'

A rule knows dbSize, dbSizeInUse, dbSizeFree, dbQuota (in bytes) and dbQuotaUsage (up to 1), and \
has the operators + - * / % == != < > <= >= && || ! ( ).

Each flag has a variable, as etcd-defrag has it: ETCD_DEFRAG_MOVE_LEADER=true is --move-leader.
"""


def _all_connection_flags(run: Callable[[Call], None]) -> Callable[[Call], None]:
    """Decorator: every flag that etcd-defrag has for reaching a cluster."""
    owner: Any = connection_flags(run)
    owner.flags = [_TIMEOUT if one.name == _TIMEOUT.name else one for one in owner.flags]
    owner.flags += [one for one in ETCDCTL.flags if one.name in _MORE_CONNECTION_FLAGS]
    return run


@command("defrag", "", "Defragment members by rule, one after the other, the leader last", _TEXT)
@flag("cluster", BOOL, False, "every member of the cluster, not only --endpoints")
@flag("defrag-rule", STRING, "", "defragment a member only if this is true of it")
@flag("compaction", BOOL, True, "compact first, which discards history  [default: on]")
@flag("keep-revisions", INT64, 0, "compact only up to so many revisions behind the current one")
@flag("continue-on-error", BOOL, True, "go on with the next if a member fails  [default: on]")
@flag(
    "etcd-storage-quota-bytes",
    INT64,
    0,
    "quota of the members  [default: what they tell; before 3.6, 2 GiB]",
)
@flag("exclude-localhost", BOOL, False, "leave out what is reached by a localhost address only")
@flag("move-leader", BOOL, False, "have another member lead before the leader's turn")
@flag("wait-between-defrags", DURATION, 0, "wait after a member, and after the leader was moved")
@flag(
    "skip-healthcheck-cluster-endpoints",
    BOOL,
    False,
    "look only whether --endpoints are well, not the whole cluster",
)
@flag("auto-disalarm", BOOL, False, "take the alarm NOSPACE back when no database is full any more")
@flag(
    "disalarm-threshold",
    FLOAT,
    0.9,
    "for that all must be below this part of their quota  [default: 0.9]",
)
@flag("version", BOOL, False, "print the version")
@dry_run_flag
@_all_connection_flags
def defrag(call: Call) -> None:
    if call.on("version"):
        version.run(call)
        return
    if call.words:
        raise CommandError(Outcome.WRONG_USE, f"{call.words[0]!r} is no flag of defrag")
    _read_variables(call)
    run_operation(call, _defrag)


def _read_variables(call: Call) -> None:
    """Complete the flags by `ETCD_DEFRAG_*`; a flag goes before its variable."""
    flag_set = call.flag_set
    for name in flag_set.flags.keys() - flag_set.changed:
        variable = VARIABLES_PREFIX + name.upper().replace("-", "_")
        if value := os.environ.get(variable):
            try:
                flag_set.set(name, value)
            except FlagError as error:
                raise CommandError(Outcome.WRONG_USE, f"{variable}: {error}") from None


async def _defrag(operation: Operation) -> None:
    report = await defragment(operation.client, _wishes(operation), operation.say)
    operation.result(_document_of(report), _text_of(report))
    if report.failed:
        raise CommandError(Outcome.FAILED, None)


def _wishes(operation: Operation) -> Wishes:
    call = operation.call
    below = float(call.flag_set.values["disalarm-threshold"])
    if not 0 < below < 1:
        raise ConfigError("--disalarm-threshold must be between 0 and 1, as 0.9")
    if call.number("wait-between-defrags") < 0:
        raise ConfigError("--wait-between-defrags must not be negative")
    if call.number("keep-revisions") < 0:
        raise ConfigError("--keep-revisions must not be negative")
    return Wishes(
        rule=Rule(call.text("defrag-rule")),
        cluster=call.on("cluster"),
        compaction=call.on("compaction"),
        keep_revisions=call.number("keep-revisions"),
        continue_on_error=call.on("continue-on-error"),
        quota_bytes=call.number("etcd-storage-quota-bytes") or None,
        dry_run=operation.dry_run,
        exclude_localhost=call.on("exclude-localhost"),
        move_leader=call.on("move-leader"),
        wait_s=call.number("wait-between-defrags") / NS,
        check_cluster=not call.on("skip-healthcheck-cluster-endpoints"),
        disarm=call.on("auto-disalarm"),
        disarm_below=below,
        timeout_s=call.number("command-timeout") / NS,
    )


def _document_of(report: Report) -> dict[str, object]:
    return {
        "members": [_turn_document(turn) for turn in report.turns],
        "alarms_disarmed": report.disarmed,
        "alarms_left": report.alarms_left,
    }


def _turn_document(turn: Turn) -> dict[str, object]:
    return {
        "id": f"{turn.member.id:x}",
        "name": turn.member.name,
        "endpoint": turn.member.endpoint,
        "outcome": turn.outcome,
        "reason": turn.reason,
        "before_bytes": turn.before_bytes,
        "after_bytes": turn.after_bytes,
        "took_s": round(turn.took_s, 3),
    }


def _text_of(report: Report) -> str:
    words = {"done": "defragmented", "due": "would be defragmented"}
    counts = {
        outcome: [turn.member.label for turn in report.turns if turn.outcome == outcome]
        for outcome in ("done", "due", "skipped", "failed")
    }
    told = [f"{words.get(one, one)}: {', '.join(names)}" for one, names in counts.items() if names]
    return "; ".join(told) or "no member was meant"
