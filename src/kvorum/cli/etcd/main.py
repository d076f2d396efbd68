"""The server process: loads the configuration, runs the member, and handles signals.

Source: etcd server/etcdmain; docs/facts/flags.md, "Exit codes".
"""

import asyncio
import faulthandler
import gc
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kvorum.cli import die_of, die_of_interrupts, is_init
from kvorum.cli.etcd.event_loop import run_loop
from kvorum.cli.etcd.flags import EXIT_ERROR, EXIT_OK
from kvorum.cli.etcd.prepare import log_start_failure, prepare
from kvorum.cli.etcd.process import notify_init_daemon, unblock_stderr
from kvorum.embed import sd_notify
from kvorum.embed.member import Member
from kvorum.embed.open_files import raise_file_limit
from kvorum.errors import KvorumError
from kvorum.logs.logger import Logger
from kvorum.logs.outputs import early_logger
from kvorum.logs.python_warnings import route_warnings
from kvorum.runtime.threads import NO_THREAD
from kvorum.server.server import RemovedError
from kvorum.storage.lmdb import is_lmdb

_SIGNALS = (signal.SIGTERM, signal.SIGINT)
_START_S = 90
"""systemd's default `TimeoutStartSec`."""
_EXTEND_INTERVAL_S = 5.0
_CONVERSION_BYTES_PER_S_MIN = 5 << 20


async def serve(member: Member, log: Logger) -> int:
    """Run the member until a signal or a fatal error.

    Returns:
        The exit code, or a negated signal number. Like etcd, the process then dies of that signal.
    """
    loop = asyncio.get_running_loop()
    signalled: asyncio.Future[signal.Signals] = loop.create_future()

    def on_signal(number: signal.Signals) -> None:
        if not signalled.done():
            log.info("received signal; shutting down", signal=_go_name(number))
            signalled.set_result(number)

    for number in _SIGNALS:
        loop.add_signal_handler(number, on_signal, number)
    starting = asyncio.ensure_future(member.start())
    while not (starting.done() or signalled.done()):
        await asyncio.wait(
            (starting, signalled), timeout=_EXTEND_INTERVAL_S, return_when=asyncio.FIRST_COMPLETED
        )
        if member.is_repairing:  # a killed start would begin its download anew
            _extend_start_timeout(_START_S)
    if not starting.done():
        starting.cancel()
        await asyncio.wait((starting,))
        return -signalled.result()
    try:
        starting.result()
    except RemovedError as error:
        return log_removed(log, error)
    except (KvorumError, OSError, MemoryError) as error:
        return log_start_failure(log, error)
    except RuntimeError as error:
        if str(error) != "can't start new thread":
            raise
        return log_start_failure(log, OSError(NO_THREAD))
    notify_init_daemon(log)
    failed = asyncio.ensure_future(member.wait_failed())
    await asyncio.wait((failed, signalled), return_when=asyncio.FIRST_COMPLETED)
    code = EXIT_OK
    if signalled.done():
        code = -signalled.result()
    if failed.done():
        reason = failed.exception()
        if isinstance(reason, RemovedError):
            code = log_removed(log, reason)
        else:
            code = EXIT_ERROR
            log.fatal("fatal error; stopping the member", error=reason)
    else:
        failed.cancel()
    await member.stop()
    return code


def log_removed(log: Logger, error: RemovedError) -> int:
    """Log that the member was removed from its cluster, and return the exit code.

    The code is 0, so that a supervisor that restarts failed processes does not restart it.
    """
    log.warn("server error", error=error)
    log.warn("data-dir used by this member must be removed")
    return EXIT_OK


def _extend_start_timeout(wanted_s: int) -> None:
    if sd_notify.is_listening():
        with suppress(OSError):  # then systemd waits as long as it was told to
            sd_notify.notify(f"EXTEND_TIMEOUT_USEC={wanted_s * 1_000_000}")


def _allow_for_conversion(database: Path) -> None:
    """Have systemd wait while an old LMDB database is converted, which starts over if killed."""
    if sd_notify.is_listening() and is_lmdb(database):
        with suppress(OSError):
            _extend_start_timeout(_START_S + database.stat().st_size // _CONVERSION_BYTES_PER_S_MIN)


def _go_name(number: signal.Signals) -> str:
    return {signal.SIGTERM: "terminated", signal.SIGINT: "interrupt"}.get(number, number.name)


def main(argv: Sequence[str] | None = None) -> None:
    if not __debug__:
        raise SystemExit("etcd: refusing to run under python -O: assertions protect data integrity")
    die_of_interrupts()
    arguments = list(sys.argv[1:] if argv is None else argv)
    with suppress(OSError):  # standard error may be closed
        faulthandler.enable(2)  # to stderr; a read error under the database's map is a SIGBUS
    unblock_stderr()
    route_warnings(early_logger())
    config, log = prepare(sys.argv[0], arguments, os.environ)
    log.route_libraries()
    route_warnings(log.logger)
    raise_file_limit()
    _allow_for_conversion(config.snap_path / "db")
    code = run_loop(serve(Member(config, log.logger), log.logger))
    gc.freeze()  # skips the final GC pass over the member's state
    die_of_interrupts()  # the loop has restored Python's handler
    log.close()
    if code < 0 and not is_init():
        die_of(-code)
    raise SystemExit(max(code, EXIT_OK))  # as PID 1, stock exits with 0 after a signal
