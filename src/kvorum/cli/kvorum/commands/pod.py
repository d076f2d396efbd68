"""`kvorum pod`: the commands that run in the Pods of the Helm chart."""

import os
from pathlib import Path

from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.runner import Outcome, connection_flags, report_progress, run_operation
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import STRING, STRINGS
from kvorum.ops.backup.workdir import work_directory
from kvorum.ops.pod.certificates import issue_secrets
from kvorum.ops.pod.release import Release
from kvorum.ops.pod.supervisor import Supervisor

_VARIABLES = ("NAME", "DATA_DIR", "INITIAL_ADVERTISE_PEER_URLS", "ADVERTISE_CLIENT_URLS")


@command("run", "[-- RESTORE-COMMAND...]", "Run the Pod's member, and keep it in the cluster")
@connection_flags
def run(call: Context) -> None:
    pod, data_dir, *urls = values = [os.environ.get(f"ETCD_{name}", "") for name in _VARIABLES]
    name, _, ordinal = pod.rpartition("-")
    if not (all(values) and ordinal.isdecimal()):
        raise CommandError(Outcome.WRONG_USE, "this command runs only in a Pod of the Helm chart")
    release = Release(name, *(url.replace(f"//{pod}.", f"//{name}-{{}}.") for url in urls))
    supervisor = Supervisor(release, int(ordinal), Path(data_dir), call.args, report_progress)
    run_operation(call, lambda operation: supervisor.run(operation.client))


@command("certificates", "", "Create or renew the release's TLS Secrets", args_count=0)
@flag("name", STRING, "", "the name of the StatefulSet")
@flag("host", STRINGS, [], "a name or address of the members; repeatable")
def certificates(call: Context) -> None:
    with offline(), work_directory("") as work:
        issue_secrets(call.get_str("name"), call.get_strings("host"), work)
