"""`kvorum upgrade run`: a rolling upgrade, guided or automatic."""

from kvorum.cli.kvorum.commands.upgrade import rolling
from kvorum.cli.kvorum.commands.upgrade.check import to_flag
from kvorum.cli.kvorum.commands.upgrade.preflight import check_release
from kvorum.cli.kvorum.root import UPGRADE
from kvorum.cli.kvorum.runner import (
    Operation,
    connection_flags,
    dry_run_flag,
    skip_check_flag,
)
from kvorum.cli.shared.cobra import Context
from kvorum.ops.upgrade.upgrade import Upgrade


@UPGRADE.command(
    "run",
    "",
    """\
It runs the checks of `kvorum upgrade check` and takes a backup. Then it names the next member:
replace its binary and restart it on the same data directory. --restart-command does that with a
shell command, which gets the member's name in $MEMBER. --local does it for the processes, systemd
units and static Pods of this machine, rolls a member back if it fails, and names the machines on
which to go on. After each restart, every member must still have the data from before.

With --local and no connection flag, the endpoint and certificates come from the Pod's manifest. On
a kubeadm node, --local also writes the image to the ConfigMap kubeadm-config after the last member,
if you confirm that on a terminal or pass --yes.

A Pod's new image is checked and pulled first, with crictl. --dry-run pulls nothing. It exits with 4
if it could not check an image, or the files of a member that it would restart on another machine.

To resume after an interruption, run the same command again. Until the last member is upgraded, --to
with the old version rolls back.

  kvorum upgrade run --to=3.6
  kvorum upgrade run --to=3.6 --local --binary=/opt/etcd-3.6/etcd
  kvorum upgrade run --to=3.6 --restart-command='ssh $MEMBER systemctl restart etcd'
""",
    args_count=0,
)
@connection_flags
@dry_run_flag
@skip_check_flag(*rolling.CHECKS)
@to_flag
@rolling.rolling_flags
def run(call: Context) -> None:
    rolling.run_rollout(call, _run)


async def _run(operation: Operation) -> None:
    upgrade = Upgrade(operation, rolling.rollout_options(operation), check_release)
    rolling.show_rollout(operation, await upgrade.execute())
