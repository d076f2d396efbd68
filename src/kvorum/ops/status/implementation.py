"""Detects whether a member is Kvorum or stock etcd."""

from typing import Final

from kvorum.client import Client
from kvorum.errors import Code, NotSupportedForLearnerError, WireError, status_of

KVORUM: Final = "kvorum"
STOCK: Final = "etcd"
NAMES: Final = {KVORUM: "Kvorum", STOCK: "stock etcd"}


async def implementation_of(client: Client, endpoint: str | None = None) -> str:
    """Return `KVORUM` or `STOCK`; empty if the member is unreachable or denies the request.

    Only Kvorum has the RPC `busiest`. It rejects 0 seconds as invalid, with no effect. Stock's
    learner reports an unknown service before it would report that it is a learner.
    """
    try:
        await client.maintenance.busiest(seconds=0, endpoint=endpoint)
    except WireError as error:
        if error.message == NotSupportedForLearnerError.text:
            return KVORUM
        return {Code.UNIMPLEMENTED: STOCK, Code.INVALID_ARGUMENT: KVORUM}.get(status_of(error), "")
    return KVORUM
