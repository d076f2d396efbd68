"""`etcdctl elect`: campaign and lead until Ctrl-C, or observe with --listen."""

import asyncio
from contextlib import aclosing

from kvorum.cli.etcdctl.commands.lock import until_interrupted
from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.interrupts import unless_interrupted
from kvorum.cli.shared.pflag import BOOL
from kvorum.client import Election, ElectionHold
from kvorum.client import Session as ClientSession
from kvorum.golang.quote import to_bytes

_ARGUMENTS = "elect takes one election name argument and an optional proposal argument"


@command(
    "elect",
    "NAME [VALUE]",
    "Campaign in a leader election, or observe it",
    "Once elected, prints the key and the value, and stays leader until Ctrl-C.",
)
@flag(
    "listen", BOOL, False, "observe the election: print the leader and every change", shorthand="l"
)
def elect(call: Context) -> None:
    if len(call.args) not in {1, 2}:
        raise bad_args(_ARGUMENTS)
    listens = call.get_bool("listen")
    if len(call.args) == 1 and not listens:
        raise bad_args("no proposal argument but -l not set")
    if len(call.args) == 2 and listens:
        raise bad_args("proposal given but -l is set")
    name = to_bytes(call.args[0])

    async def body(session: Session) -> None:
        session.client.claims.counts_every_key = True  # wait for any key under the name, as stock
        opened = session.client.session()
        async with until_interrupted(opened) as interrupted:
            election = opened.election(name)
            if listens:
                await unless_interrupted(interrupted, _observe(session, election))
                return
            value = to_bytes(call.args[1])
            hold = await unless_interrupted(interrupted, election.campaign(value))
            if hold is None:  # a signal came before the election was won
                raise CommandError(Exit.ERROR, "context canceled")
            await _lead(session, hold, interrupted, opened)

    run(call, body)


async def _observe(session: Session, election: Election) -> None:
    async with aclosing(election.observe()) as leaders:
        async for response in leaders:
            session.display.get(response)
    raise CommandError(Exit.ERROR, "elect: observer lost")


async def _lead(
    session: Session,
    hold: ElectionHold,
    interrupted: asyncio.Event,
    opened: ClientSession,
) -> None:
    """Print the won election's key, and resign on a signal. Fail if the session ends first."""
    session.display.get(await session.client.kv.get(hold.key, timeout_s=None))
    if await unless_interrupted(interrupted, opened.wait_done()) is not None:
        raise CommandError(Exit.ERROR, "elect: session expired")
    await hold.resign()
