"""`etcdctl watch`."""

from kvorum.cli.etcdctl.commands.watch_arguments import WATCH_VARIABLES, watch_arguments
from kvorum.cli.etcdctl.commands.watch_events import WatchEndedError, begin, follow
from kvorum.cli.etcdctl.commands.watch_shell import WatchShell
from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import BOOL, INT64


@command(
    "watch",
    "[KEY [RANGE_END]] [-- COMMAND ...]",
    "Watch a key or a range for changes",
    "COMMAND is run for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, "
    "ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its environment; the last three are "
    "quoted.\n\nETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END can replace the arguments.\n\nWith "
    "--interactive, lines `watch [flags] KEY [RANGE_END] [-- COMMAND ...]` and `progress` are "
    "read from standard input.",
)
@flag("interactive", BOOL, False, "read watch commands from standard input", shorthand="i")
@flag("prefix", BOOL, False, "watch all keys with the prefix KEY")
@flag("prev-kv", BOOL, False, "print the previous key-value pair of each event")
@flag(
    "progress-notify",
    BOOL,
    False,
    "print periodic progress notifications while there are no events",
)
@flag("rev", INT64, 0, "revision to start watching from (0 means now)")
def watch(call: Context) -> None:
    if call.get_bool("interactive"):
        run(call, _interactive, known_variables=WATCH_VARIABLES)
        return
    arguments = watch_arguments(call.flag_set)

    async def body(session: Session) -> None:
        if arguments.problem:
            raise bad_args(arguments.problem)
        try:
            await follow(session, begin(session, arguments), arguments.command)
        except WatchEndedError:
            raise CommandError(Exit.INTERRUPTED, "watch is canceled by the server") from None

    run(call, body, known_variables=WATCH_VARIABLES)


async def _interactive(session: Session) -> None:
    await WatchShell(session).run()
