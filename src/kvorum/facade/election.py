"""`AsyncElection`: a candidate that campaigns, leads and stops.

A *term* is one win of the election, not Raft's. Its key is a `Claim`, and each call of `lead` gets
a new hold of that key. `AsyncHold` explains how a hold is lost, dismissed or retired.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from time import monotonic
from typing import Any, Final

from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.concurrency.claims import Claim
from kvorum.client.errors import LockLostError
from kvorum.errors import (
    CompactedError,
    FutureRevisionError,
    LeaseNotFoundError,
    NotElectionLeaderError,
    SessionExpiredError,
    TransientError,
    WireError,
    describe_error,
)
from kvorum.facade.lock import AsyncHold, AsyncLock
from kvorum.facade.recovery import Recovery
from kvorum.facade.resource import Context, Interrupts, check_function, log
from kvorum.facade.values import Data

CURED_BY_A_NEW_TERM: Final = (
    TransientError,
    LockLostError,
    LeaseNotFoundError,
    SessionExpiredError,
    NotElectionLeaderError,
    CompactedError,
    FutureRevisionError,
)
"""An outage, or the end of a lock, a lease or a revision that the term has used."""
CANCEL_AFTER_S: Final = 3.0
"""How long an asynchronous `lead` may go on after a loss."""
LEAVE_S_MAX: Final = 0.5
"""How long a stopped follower waits for the deletion of its key, which then goes on without it."""
RETRY_PAUSE_S_MAX: Final = 1.0
"""The longest pause of a leader that keeps its key. Nobody leads meanwhile."""
WORKED_S_MIN: Final = 1.0
"""A `lead` that fails sooner has not worked, even if it has written."""


class AsyncElection(AsyncLock):
    """A candidacy in an election, which is a lock whose holder publishes a value."""

    def __init__(
        self, context: Context[Any], name: Data, ttl_s: int, timeout_s: float | None, value: Data
    ) -> None:
        super().__init__(context, name, ttl_s, timeout_s, value)
        self._is_stopped = False
        self._stops = Interrupts()
        self._holds: set[AsyncHold] = set()
        """Those of the running calls of `lead`."""

    async def campaign(self, *, timeout_s: Timeout = DEFAULT) -> AsyncHold:
        """Wait until this candidate is the leader. The same as `acquire`."""
        return await self.acquire(timeout_s=timeout_s)

    async def run[R](self, lead: Callable[[AsyncHold], Awaitable[R]]) -> R | None:
        """Call `lead(hold)` for each term that this candidate wins, until `stop`.

        `lead` should guard its writes, and return once `hold.wait_lost()` is true. A coroutine that
        still runs 3 s after a loss is cancelled. If `lead` returns with its hold intact, this
        resigns and returns the result.

        After a `TransientError`, the leader keeps its key, and `lead` gets a new hold once the
        cluster responds. It gives way within its TTL if `lead` only fails. After a loss, or an
        error about an expired lock, lease or revision, this campaigns again. Each cause is logged.
        Any other error of `lead` is raised, after resigning.

        Returns:
            The result of `lead`, or None if the candidate was stopped without one.

        Raises:
            LockTimeoutError: A campaign has exceeded the election's `timeout_s`.
        """
        check_function("lead", lead)
        return await self._run(partial(_cancel_after_loss, lead))

    def stop(self) -> None:
        """Make `run` return, now and in later calls. Safe in any thread, task or signal handler.

        A follower returns at once. A leader's `wait_lost` returns True and `is_held` is false, but
        its guarded writes still pass: it resigns only when `lead` has ended.

        From now on, the client waits at most 5 s in all for releases, revocations, updates of
        registrations and `close`.
        """
        self._context.client._patience.on_stop()  # starts those 5 s: an exit usually follows
        self._is_stopped = True
        self._stops.fire()
        for hold in tuple(self._holds):
            hold._dismiss()

    async def _run[R](self, lead: Callable[[AsyncHold], Awaitable[R]]) -> R | None:
        recovery = Recovery(f"the candidate of {self._name!r} campaigns again")
        while True:
            try:
                if (term := await self._unless_stopped(self.campaign)) is None:
                    return None
                try:
                    with recovery.working():
                        return await self._serve(term._claim, lead)
                finally:
                    await term._resign()
            except Exception as error:
                if not _is_all(error, CURED_BY_A_NEW_TERM):
                    raise
                problem = _describe(error)
            if self._is_stopped:
                log.warning("the candidate of %r has stopped: %s", self._name, problem)
            await self._unless_stopped(partial(recovery.pause, problem))

    async def _serve[R](self, claim: Claim, lead: Callable[[AsyncHold], Awaitable[R]]) -> R | None:
        """Return `lead`'s result, retrying it after transient errors. Raise to end the term."""
        pause_s_max = min(RETRY_PAUSE_S_MAX, self._ttl_s / 4)
        # `failing_s` adds up the failed calls and the pauses since `lead` last worked. At half the
        # TTL the error is raised, so that another candidate gets a turn.
        recovery, failing_s = None, 0.0
        while True:
            hold, began_s = AsyncHold(self._context, claim), monotonic()
            try:
                self._holds.add(hold)  # before the check, or a `stop` in between would miss it
                if self._is_stopped:
                    return None
                result = await lead(hold)
            except Exception as error:
                if self._is_stopped or not (hold._lasts and _is_all(error, (TransientError,))):
                    raise
                hold._retire()
                led_s, problem = monotonic() - began_s, _describe(error)
                has_worked = led_s >= (WORKED_S_MIN if hold._has_written else self._ttl_s)
                if recovery is None or has_worked:
                    action = f"the leader of {self._name!r} keeps its key, and leads again"
                    recovery, failing_s = Recovery(action, pause_s_max), 0.0
                elif (failing_s := failing_s + led_s) >= self._ttl_s / 2:
                    raise
            else:
                if await hold._resign() or self._is_stopped:
                    return result
                raise LockLostError
            finally:
                self._holds.discard(hold)
            began_s = monotonic()
            await self._unless_stopped(partial(recovery.pause, problem))
            failing_s += monotonic() - began_s
            # This wait lasts as long as an outage, and is not counted in `failing_s`.
            if await self._unless_stopped(claim.wait_confirmed) is False:
                raise LockLostError

    async def _unless_stopped[R](self, wait: Callable[[], Awaitable[R]]) -> R | None:
        """Return the result of `wait`, or None as soon as the candidate is stopped."""
        # A stop cancels `wait` at once (inner scope), and its clean-up after `LEAVE_S_MAX` (outer).
        async with self._stops.scope(LEAVE_S_MAX), self._stops.scope():
            if not self._is_stopped:
                async with self._context.until_closed():
                    return await wait()
        return None


async def _cancel_after_loss[R](lead: Callable[[AsyncHold], Awaitable[R]], hold: AsyncHold) -> R:
    """Await `lead(hold)` in this task, and cancel it if it goes on for long after a loss."""
    overdue = Interrupts()

    async def monitor() -> None:
        try:
            await hold._claim.wait_lost()
        except WireError:  # it may no longer read its key
            await hold._claim.wait_expired()
        await asyncio.sleep(CANCEL_AFTER_S)
        if hold._is_lost or not hold._claim.is_releasing:  # its own release is no loss
            overdue.fire()

    task = asyncio.create_task(monitor(), name="kvorum-leadership")
    try:
        async with overdue.scope():
            return await lead(hold)
    finally:
        task.cancel()
    raise LockLostError(f"{LockLostError.text}, and lead was cancelled")


def _leaves(error: BaseException) -> Iterator[BaseException]:
    """Yield `error`, or each error of a task group."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _leaves(inner)
    else:
        yield error


def _is_all(error: Exception, kinds: tuple[type[Exception], ...]) -> bool:
    return all(isinstance(leaf, kinds) for leaf in _leaves(error))


def _describe(error: Exception) -> str:
    return "; ".join(dict.fromkeys(map(describe_error, _leaves(error))))
