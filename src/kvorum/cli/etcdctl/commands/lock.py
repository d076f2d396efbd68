"""`etcdctl lock`: hold a lock until Ctrl-C, or while a command runs.

On exit the lock is released and the session's lease is revoked (stock lets the lease expire).
"""

import asyncio
import os
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from kvorum.cli import is_init
from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.interrupts import interrupt_event, unless_interrupted
from kvorum.cli.shared.pflag import INT64
from kvorum.client import MutexHold
from kvorum.client import Session as ClientSession
from kvorum.golang.quote import to_bytes, to_text

TTL_S = 10
RELEASE_S_MAX = 8.0
"""After a signal; then the lease is left to expire. `docker stop` waits 10 s."""
NO_EXIT_CODE = 255
"""The exit code if the command was killed by a signal."""
LAST_NAMED_SIGNAL = 31


@command(
    "lock",
    "NAME [COMMAND ARGUMENT...]",
    "Acquire a distributed lock",
    "Without a command, prints the lock's key and holds the lock until Ctrl-C. With a command, "
    "holds it while the command runs, with ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment.",
)
@flag("ttl", INT64, TTL_S, "session TTL: seconds until the lock expires if etcdctl dies")
def lock(call: Context) -> None:
    if not call.args:
        raise bad_args("lock takes a lock name argument and an optional command to execute")
    name, words = to_bytes(call.args[0]), call.args[1:]

    async def body(session: Session) -> None:
        # A command may take any time to end.
        grace_s = None if words else RELEASE_S_MAX
        session.client.claims.counts_every_key = True  # wait for any key under the name, as stock
        opened = session.client.session(ttl_s=call.get_int("ttl"))
        async with until_interrupted(opened, grace_s) as interrupted:
            hold = await unless_interrupted(interrupted, opened.lock(name).acquire())
            if hold is None:  # a signal came before the lock was acquired
                raise CommandError(Exit.ERROR, "context canceled")
            if words:
                await _run_command(hold, words, interrupted)
            else:
                await _keep(session, opened, hold, interrupted)

    run(call, body)


@asynccontextmanager
async def until_interrupted(
    opened: ClientSession, grace_s: float | None = RELEASE_S_MAX
) -> AsyncIterator[asyncio.Event]:
    """Keep a session's lease during the block, and yield the event of SIGINT and SIGTERM."""
    await opened.start()  # it may wait for ever, so a signal still ends the process here
    async with interrupt_event(grace_s) as interrupted:
        try:
            yield interrupted
        finally:
            await opened.close()


async def _keep(
    session: Session, opened: ClientSession, hold: MutexHold, interrupted: asyncio.Event
) -> None:
    """Print the held lock's key, and release it on a signal. Fail if the session ends first."""
    response = await session.client.kv.get(hold.key, timeout_s=None)
    if not response.kvs:
        raise CommandError(Exit.ERROR, "lock lost on init")
    session.display.get(response)
    if await unless_interrupted(interrupted, opened.wait_done()) is not None:
        raise CommandError(Exit.ERROR, "session expired")
    await hold.release()


async def _run_command(hold: MutexHold, words: list[str], interrupted: asyncio.Event) -> None:
    variables = {
        "ETCD_LOCK_KEY": to_text(hold.key),
        "ETCD_LOCK_REV": str(hold.revision),
    }
    try:
        process = await asyncio.create_subprocess_exec(
            *words, stdin=subprocess.DEVNULL, env=variables | dict(os.environ)
        )
        # As in stock, the command decides when the lock ends. But a container's stop signal
        # reaches only PID 1, so there it is passed on.
        if is_init() and await unless_interrupted(interrupted, process.wait()) is None:
            with suppress(ProcessLookupError):
                process.terminate()
        code = await process.wait()
    except OSError as error:
        await hold.release()
        raise CommandError(Exit.ERROR, _not_run(words[0], error)) from error
    await hold.release()
    if code < 0:
        raise CommandError(NO_EXIT_CODE, f"signal: {_signal_name(-code)}")
    if code > 0:
        raise CommandError(code, f"exit status {code}")


def _signal_name(number: int) -> str:
    """Return Go's name: that of the C library, with a capital only in `CPU` and `I/O`."""
    name = signal.strsignal(number) if number <= LAST_NAMED_SIGNAL else None
    if name is None:
        return f"signal {number}"
    return name[0].lower() + name[1:] if name[1].islower() else name


def _not_run(name: str, error: OSError) -> str:
    """Say why a command could not be started, in the words of Go's os/exec."""
    if "/" not in name and isinstance(error, FileNotFoundError):
        return f'exec: "{name}": executable file not found in $PATH'
    return f"fork/exec {name}: {(error.strerror or str(error)).lower()}"
