"""`etcdctl defrag`."""

lazy from pathlib import Path

from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.etcdctl.steps import endpoints_of
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.pflag import BOOL, STRING
from kvorum.cli.shared.stdio import write_error, write_text
from kvorum.client import describe
from kvorum.errors import KvorumError, WireError
lazy from kvorum.datadir.defrag import defrag as defragment


@command(
    "defrag",
    "",
    "Defragment the database of each endpoint to release free space",
    "With --data-dir, defragment a stopped member's database offline.",
)
@flag("cluster", BOOL, False, "use all members of the cluster instead of --endpoints")
@flag("data-dir", STRING, "", "data directory of a stopped member")
def defrag(call: Context) -> None:
    if call.get_str("data-dir"):
        _defrag_stopped(call.get_str("data-dir"))
        return

    async def body(session: Session) -> None:
        failed = False
        for endpoint in await session.follow(endpoints_of(call, session.settings)):
            try:
                await session.client.maintenance.defragment(endpoint, timeout_s=session.timeout_s)
            except WireError as error:
                failed = True
                write_error(f"Failed to defragment etcd member[{endpoint}] ({describe(error)})\n")
            else:
                write_text(f"Finished defragmenting etcd member[{endpoint}]\n")
        if failed:
            raise CommandError(Exit.ERROR, text=None)

    run(call, body)


def _defrag_stopped(data_dir: str) -> None:
    write_error(
        "Use `etcdutl defrag` instead. The --data-dir is going to be decomissioned in v3.6.\n\n"
    )
    try:
        defragment(Path(data_dir))
    except (KvorumError, OSError) as error:
        reason = f"Failed to defragment etcd data[{data_dir}] ({error})"
        raise CommandError(Exit.ERROR, reason) from error
