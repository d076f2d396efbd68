"""Mutual exclusion between the runs of --local on several machines.

Started at once, as by a playbook, each run would find the cluster healthy and stop its own member.
So they take turns: a run has the *turn* while it holds a lease with a fixed ID, which etcd grants
only once. That needs no key, and so leaves the keyspace and the revision as they are.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from kvorum.client.background import stop
from kvorum.client.keepalive import KeepAlive
from kvorum.errors import CorruptClusterError, LeaseExistsError, NoSpaceError, WireError
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.operation.polling import poll_until
from kvorum.ops.status.cluster_status import NO_QUORUM
from kvorum.ops.status.connection_errors import reason_of
from kvorum.ops.status.invocation import Invocation

LEASE_ID: Final = int.from_bytes(b"kvorum-r")
TTL_S: Final = 15
"""How long a run that was killed keeps its turn."""
LOCK: Final = "lock"
"""The name of the check for --skip-check."""
NO_LOCK: Final = (
    "a NOSPACE alarm prevents the lock that keeps runs on several machines from stopping all"
    " members at once"
)
NO_LOCK_REMEDY: Final = "End the alarm, or make sure that this runs on one machine at a time"
_WAITING: Final = (
    "another machine's run has the turn, and only one run at a time may check or restart members"
)


class Turns:
    """The turns of one run."""

    def __init__(self, invocation: Invocation, wait_s: float) -> None:
        self._leases, self._report = invocation.client.leases, invocation.report_progress
        self._checks, self._wait_s = invocation.checks, wait_s
        self._has_seen_quorum = False

    @asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        """Wait until no other run checks or restarts the cluster, and keep the others waiting."""
        await poll_until(
            self._grant,
            self._wait_s,
            "this run has not got its turn to check or restart members",
            self._report,
        )
        self._has_seen_quorum = True
        async with self._leases.keep_alive(LEASE_ID) as renewal:
            late_renewals = asyncio.create_task(self._renew_after(renewal))
            try:
                yield
            finally:
                await stop(late_renewals)
                if renewal.is_alive:  # otherwise the ID may be another run's by now
                    with suppress(WireError):  # it expires
                        await self._leases.revoke(LEASE_ID)

    async def _grant(self) -> str | None:
        """Return why to wait, or None to go ahead. During an alarm, that is without the lease."""
        try:
            await self._leases.grant(TTL_S, lease_id=LEASE_ID)
        except LeaseExistsError:
            self._has_seen_quorum = True
            return _WAITING
        except NoSpaceError:
            if self._has_seen_quorum:  # in the first turn, the preflight names all blockers
                self._checks.refuse(LOCK, NO_LOCK, NO_LOCK_REMEDY.lower())
        except CorruptClusterError:
            pass  # the checks of the health refuse
        except NO_QUORUM as error:
            if self._has_seen_quorum:  # another run's restart may cost a small cluster the quorum
                return _WAITING
            reason = f"the cluster accepts no writes: {reason_of(error)}"
            raise RefusedError(reason, "run `kvorum doctor`, which names the remedy") from None
        return None

    async def _renew_after(self, renewal: KeepAlive) -> None:
        """Go on when the client gives the lease up: none expires while there is no quorum."""
        await renewal.wait_done()
        while True:
            with suppress(WireError):
                await self._leases.keep_alive_once(LEASE_ID, timeout_s=TTL_S / 5)
            await asyncio.sleep(TTL_S / 5)
