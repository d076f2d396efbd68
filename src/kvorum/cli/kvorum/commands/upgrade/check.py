"""`kvorum upgrade check`: the preflight checks of an upgrade or downgrade."""

from kvorum.cli.kvorum.commands.upgrade.preflight import check_release
from kvorum.cli.kvorum.reporting import Outcome
from kvorum.cli.kvorum.root import UPGRADE
from kvorum.cli.kvorum.runner import Operation, connection_flags, run_operation
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import STRING
from kvorum.ops.maintenance.rolling import find_loss
from kvorum.ops.status.cluster_status import fetch_cluster_status
from kvorum.ops.upgrade.preflight import PreflightFinding, members_to_upgrade, next_version
from kvorum.ops.upgrade.restart_safety import check_restarts
from kvorum.ops.upgrade.upgrade import upgrade_findings
from kvorum.proto.versions import parse_version

to_flag = flag("to", STRING, "", "the target version, e.g. 3.6  [default: the next minor version]")


@UPGRADE.command(
    "check",
    "",
    """\
It checks members, versions, flags and v2 data, and changes nothing. The exit code is 1 if a finding
blocks the upgrade.

It also checks that this release of Kvorum would start with each Kvorum member's settings. So before
you install a new release, run its `kvorum` with --to set to the current etcd version.

  kvorum upgrade check --to=3.6
""",
    args_count=0,
)
@connection_flags
@to_flag
def check(call: Context) -> None:
    run_operation(call, _check)


async def _check(operation: Operation) -> None:
    view = await fetch_cluster_status(operation.client)
    given = operation.call.get_str("to")
    target = parse_version(given).cluster if given else next_version(view)
    pending = members_to_upgrade(view, target)
    findings = await upgrade_findings(operation, view, target, check_release)
    findings += await check_restarts(operation, view, view.members, local=False)
    if loss := await find_loss(operation, view):
        findings.append(PreflightFinding("", loss.reason, f"First {loss.instead} to `upgrade run`"))
    blocked = any(finding.blocks for finding in findings)
    lines = [f"Upgrade order to {target.short}: {', '.join(one.label for one in pending)}"]
    if not pending:
        lines = [f"All members run {target.short}."]
    lines += [finding.text for finding in findings]
    if not blocked:
        next_step = " `kvorum upgrade run` compares the members' data, and upgrades."
        lines.append(f"No blockers.{next_step if pending else ''}")
    operation.result(
        {
            "to": target.short,
            "members": [member.label for member in pending],
            "findings": [finding.to_json() for finding in findings],
        },
        "\n".join(lines),
    )
    if blocked:
        raise CommandError(Outcome.FAILED, text=None)
