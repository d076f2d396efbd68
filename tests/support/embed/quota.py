"""A member that reaches its quota."""

import pytest

from kvorum.client import Client, ClientOptions
from kvorum.embed import Member
from kvorum.errors import NoSpaceError
from tests.support.server.fakes import Events, recording_log

DEADLINE_S = 60.0
"""Three members, and processes that copy their databases, share a core or two."""
OPTIONS = ClientOptions(timeout_s=DEADLINE_S)
QUOTA = 2 << 20
VALUE = b"v" * 20_000
FULL = "cannot recover from NOSPACE; writes are rejected"


def log_of(member: Member) -> Events:
    """What the member's upkeep tells from now on."""
    log, events = recording_log()
    upkeep = member.server.maintenance
    for part in (upkeep.nospace_recovery, upkeep.defrag_rounds):
        if part is not None:
            part._log = log
    return events


async def fill(client: Client, *, keys: int) -> None:
    """Write over `keys` keys until the cluster refuses."""
    for number in range(1000):
        try:
            await client.kv.put(b"k%d" % (number % keys), VALUE)
        except NoSpaceError:
            return
    pytest.fail("it was never full")
