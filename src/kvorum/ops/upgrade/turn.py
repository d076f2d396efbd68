"""Mutual exclusion between the runs of --local on several machines.

Started at once, as by a playbook, each run would find the cluster healthy and stop its own member.
So they take turns. The turn is a lease with a fixed ID, which etcd grants only once. Unlike a lock
it needs no key, and so leaves the keyspace and the revision as they are.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from kvorum.errors import CorruptClusterError, LeaseExistsError, NoSpaceError, WireError
from kvorum.ops.cluster_status import NO_QUORUM
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.errors import RefusedError
from kvorum.ops.invocation import Invocation
from kvorum.ops.polling import poll_until

LEASE_ID: Final = int.from_bytes(b"kvorum-r")
TTL_S: Final = 15
"""How long a run that was killed keeps its turn."""
_WAITING: Final = "another machine's run has the turn"


@asynccontextmanager
async def take_turn(invocation: Invocation, wait_s: float) -> AsyncIterator[None]:
    """Wait until no other run checks or restarts the cluster, and keep the others waiting."""
    leases, is_taken = invocation.client.leases, False

    async def grant() -> str | None:
        nonlocal is_taken
        try:
            await leases.grant(TTL_S, lease_id=LEASE_ID)
        except LeaseExistsError:
            is_taken = True
            return _WAITING
        except (NoSpaceError, CorruptClusterError):  # the way back must stay open
            invocation.report_progress("note: during an alarm, run this on one machine at a time")
        except NO_QUORUM as error:
            if is_taken:  # its restart may cost a small cluster the quorum
                return _WAITING
            reason = f"the cluster accepts no writes: {reason_of(error)}"
            raise RefusedError(reason, "`kvorum doctor` names the remedy") from None
        return None

    await poll_until(grant, wait_s, "this run has not got its turn", invocation.report_progress)
    async with leases.keep_alive(LEASE_ID) as renewal:
        try:
            yield
        finally:
            if renewal.is_alive:  # otherwise the ID may be another run's by now
                with suppress(WireError):  # it expires
                    await leases.revoke(LEASE_ID)
