"""`kvorum upgrade check`: what would break when a cluster moves to another version."""

from __future__ import annotations

from kvorum.cli.kvorum.runner import Operation, Outcome, connection_flags, run_operation
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import STRING
from kvorum.ops.cluster_status import ClusterView, look
from kvorum.ops.command_line import command_line_of
from kvorum.ops.upgrade.preflight import (
    Finding,
    check_upgrade,
    check_v2_data,
    members_to_move,
    next_version,
)
from kvorum.proto.versions import Version, parse_version

to_flag = flag("to", STRING, "", "the version to go to, such as 3.6  [default: the next one]")


@command(
    "check",
    "",
    "Tell what would break when the cluster moves to the next version",
    """\
It looks at members, versions, flags and version 2 data, and changes nothing. The exit code is 1
when something is in the way.

  kvorum upgrade check --to=3.6
""",
    words_count=0,
)
@connection_flags
@to_flag
def check(call: Call) -> None:
    run_operation(call, _check)


async def _check(operation: Operation) -> None:
    view = await look(operation.client)
    target, findings = await findings_of(operation, view)
    moving = members_to_move(view, target)
    blocked = any(one.blocks for one in findings)
    lines = [f"To {target.short}, one after the other: {', '.join(one.label for one in moving)}"]
    if not moving:
        lines = [f"All members run {target.short}."]
    lines += [one.text for one in findings]
    if moving and not blocked:
        lines.append("Nothing is in the way. `kvorum upgrade run` leads through it.")
    operation.result(
        {
            "to": target.short,
            "members": [one.label for one in moving],
            "findings": [vars(one) for one in findings],
        },
        "\n".join(lines),
    )
    if blocked:
        raise CommandError(Outcome.FAILED, None)


async def findings_of(operation: Operation, view: ClusterView) -> tuple[Version, list[Finding]]:
    """The version that --to names, and what stands between the cluster and it."""
    given = operation.call.text("to")
    target = parse_version(given).cluster if given else next_version(view)
    command_lines = {}
    for one in view.members:
        if one.endpoint:
            told = await operation.http_get(one.endpoint, "/debug/vars")
            command_lines[one.id] = command_line_of(told)
    found = check_upgrade(
        view, target, command_lines, has_credentials=bool(operation.call.text("user"))
    )
    return target, found + check_v2_data(view, target, command_lines)
