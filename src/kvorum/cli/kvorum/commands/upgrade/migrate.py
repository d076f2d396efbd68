"""`kvorum migrate`: rolling migration of a running cluster from stock etcd to Kvorum, or back."""

from kvorum.cli.kvorum.commands.upgrade import rolling
from kvorum.cli.kvorum.commands.upgrade.preflight import check_member
from kvorum.cli.kvorum.root import ROOT
from kvorum.cli.kvorum.runner import (
    Operation,
    connection_flags,
    dry_run_flag,
    skip_check_flag,
)
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.pflag import STRING
from kvorum.ops.status.implementation import KVORUM, NAMES
from kvorum.ops.upgrade.migration import Migration
from kvorum.ops.upgrade.stock_size import QUOTA
from kvorum.ops.verify.unpatched_members import RBAC


@ROOT.command(
    "migrate",
    "",
    """\
The cluster keeps its version and its data. The command checks flags, certificates and v2 data,
takes a backup, and then restarts each member with the other binary, the leader last. After each,
every member must be healthy, and still have the data from before.

--local restarts the processes, systemd units and static Pods of this machine, rolls a member back
if it fails, and names the machines on which to go on. --restart-command runs a shell command
instead, with the member's name in $MEMBER and the version in $VERSION. Without either, it prints
which member to restart.

With --local and no connection flag, the endpoint and certificates come from the Pod's manifest. On
a kubeadm node, --local also writes the image to the ConfigMap kubeadm-config after the last member,
if you confirm that on a terminal or pass --yes.

A Pod's new image is checked and pulled first, with crictl. --dry-run pulls nothing. It exits with 4
if it could not check an image, or the files of a member that it would restart on another machine.

To resume, run the same command again. To roll back, pass the other --to. With --local, both first
start a member that the interrupted run has left down.

  kvorum migrate --dry-run
  kvorum migrate --local
  kvorum migrate --to=etcd --local --binary=/usr/bin/etcd
""",
    args_count=0,
)
@connection_flags
@dry_run_flag
@skip_check_flag(*rolling.CHECKS, QUOTA, RBAC)
@flag("to", STRING, KVORUM, "the implementation to migrate to: kvorum, etcd", choices=tuple(NAMES))
@rolling.rolling_flags
def migrate(call: Context) -> None:
    rolling.run_rollout(call, _run)


async def _run(operation: Operation) -> None:
    migration = Migration(operation, rolling.rollout_options(operation), check_member)
    rolling.show_rollout(operation, await migration.execute())
