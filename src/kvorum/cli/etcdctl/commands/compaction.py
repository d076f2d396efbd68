"""`etcdctl compaction`."""

from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import BOOL
from kvorum.cli.shared.stdio import write_text
from kvorum.golang.values import GoParseError, parse_int


@command("compaction", "REVISION", "Compact the key history before a revision")
@flag("physical", BOOL, False, "wait until the compacted revisions are physically removed")
def compaction(call: Context) -> None:
    if len(call.args) != 1:
        raise bad_args("compaction command needs 1 argument")
    try:
        revision = parse_int(call.args[0], base=10)
    except GoParseError as error:
        raise CommandError(Exit.ERROR, str(error)) from None

    async def body(session: Session) -> None:
        timeout_s = None if call.get_bool("physical") else session.timeout_s
        await session.client.kv.compact(
            revision, physical=call.get_bool("physical"), timeout_s=timeout_s
        )
        write_text(f"compacted revision {revision}\n")

    run(call, body)
