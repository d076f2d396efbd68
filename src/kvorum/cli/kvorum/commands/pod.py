"""`kvorum pod`: the commands that run in the Pods of the Helm chart."""

import os
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.reporting import Outcome, report_progress
from kvorum.cli.kvorum.root import POD
from kvorum.cli.kvorum.runner import connection_flags, run_operation
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.pflag import BOOL, STRING, STRINGS
from kvorum.ops.backup.workdir import work_directory
from kvorum.ops.pod import kubernetes
from kvorum.ops.pod.crl import follow_crl
from kvorum.ops.pod.password import find_password_file, read_password
from kvorum.ops.pod.release import VALUES_HASH, Release
from kvorum.ops.pod.settings import PodSettings
from kvorum.ops.pod.volume import Directories
lazy from kvorum.ops.pod.certificates import issue_secrets
lazy from kvorum.ops.pod.supervisor import Supervisor

_ONLY_IN_POD = "this command runs only in a Pod of the Helm chart"


# A flag, so that an older image fails. It would ignore a variable, and serve without a password.
@POD.command("run", "[-- RESTORE-COMMAND...]")
@flag("enable-auth", BOOL, False, "give a new cluster the root password of the Pod's Secret")
@connection_flags
def run(call: Context) -> None:
    with ExitStack() as stack:
        pod = _read_settings(call, stack)
        run_operation(call, lambda operation: Supervisor(pod, operation).run())


def _read_settings(call: Context, stack: ExitStack) -> PodSettings:
    release, ordinal = _read_release()
    data_dir = Path(_require_variable("ETCD_DATA_DIR"))
    read_root_password = None
    if call.get_bool("enable-auth"):
        read_root_password = partial(read_password, find_password_file(report_progress))
        with offline():
            read_root_password()  # an invalid one fails the start
    has_tls = release.peer_url.startswith("https:")
    return PodSettings(
        release=release,
        ordinal=ordinal,
        directories=Directories(data_dir),
        recover_command=["kvorum", "restore", f"--from-data-dir={data_dir}"],
        restore_command=call.args,
        values_hash=_require_variable(VALUES_HASH),
        read_root_password=read_root_password,
        relies_on_auth=has_tls and os.environ.get("ETCD_CLIENT_CERT_AUTH") == "false",
        crl_variables=_crl_variables(stack),
    )


def _crl_variables(stack: ExitStack) -> dict[str, str]:
    """Return the variables that make the member load the chart's own CRL.

    The chart does not set them itself: the Job of an older image writes no such file.
    """
    if not (path := os.environ.get("KVORUM_CRL_FILE")):
        return {}
    names = ["ETCD_PEER_CRL_FILE"]
    if os.environ.get("ETCD_CLIENT_CERT_AUTH") == "true":
        names.append("ETCD_CLIENT_CRL_FILE")
    with offline():
        return dict.fromkeys(names, str(stack.enter_context(follow_crl(Path(path)))))


def _read_release() -> tuple[Release, int]:
    """Return the Helm release, whose URLs have `{}` for an ordinal, and this Pod's ordinal."""
    pod = _require_variable("ETCD_NAME")
    peer_url = _require_variable("ETCD_INITIAL_ADVERTISE_PEER_URLS")
    client_url = _require_variable("ETCD_ADVERTISE_CLIENT_URLS")
    try:
        namespace = kubernetes.namespace()
    except OSError:
        raise CommandError(Outcome.WRONG_USE, _ONLY_IN_POD) from None
    name = pod.rpartition("-")[0]
    patterns = (url.replace(f"//{pod}.", f"//{name}-{{}}.") for url in (peer_url, client_url))
    release = Release(name, namespace, *patterns)
    return release, release.ordinal_at([peer_url])


def _require_variable(name: str) -> str:
    if not (value := os.environ.get(name)):
        raise CommandError(Outcome.WRONG_USE, _ONLY_IN_POD)
    return value


@POD.command("certificates", "", args_count=0)
@flag("name", STRING, "", "the name of the StatefulSet")
@flag("host", STRINGS, [], "a name or address of the members; repeatable")
def certificates(call: Context) -> None:
    with offline(), work_directory(parent="") as work:
        issue_secrets(call.get_str("name"), call.get_strings("host"), work, report_progress)
