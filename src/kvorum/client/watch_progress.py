"""Progress requests, which let an idle watch resume after its revision has been compacted."""

import re
from typing import Final

from kvorum.client.calls.methods import STATUS
from kvorum.client.calls.transport import Transport
from kvorum.client.watcher import Watcher
from kvorum.errors import PermissionDeniedError, UnavailableError, WireError
from kvorum.proto.rpc_pb2 import StatusRequest

FIRST_RELIABLE_PATCH: Final = {(3, 4): 31, (3, 5): 13}
"""Older members can send a progress response ahead of events with lower revisions."""


class Progress:
    """The progress requests of one connection, the application's and the client's own.

    A response does not say which request it answers, and a member may drop a request. So both are
    counted: the nth response answers the nth request or a later one, never an earlier one.
    """

    def __init__(self) -> None:
        self.requests_count = 0
        self.responses_count = 0
        self.is_reliable: bool | None = None
        """Whether a response follows all events up to its revision. None until that is known."""
        self.is_awaited = False
        """Whether the application has had no response since its last request."""
        self.is_shown = False
        """Whether responses are passed on to the application."""

    def includes(self, watcher: Watcher, revision: int) -> bool:
        """Return whether the member already had `watcher` when it made the last response."""
        assert watcher.first_response is not None
        is_later = revision > watcher.first_response.header.revision
        return is_later or self.responses_count > watcher.progress_requests_count


def is_reliable_version(version: str) -> bool:
    parts = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    if parts is None:
        return False
    major, minor, patch = map(int, parts.groups())
    first = FIRST_RELIABLE_PATCH.get((major, minor))
    return (major, minor) > (3, 5) if first is None else patch >= first  # all since 3.6 are


async def has_reliable_progress(transport: Transport, endpoint: str, member_id: int) -> bool | None:
    """Return whether a member's version sends progress in order, or None to ask again later."""
    try:
        status = await transport.unary(
            STATUS,
            StatusRequest(),
            timeout_s=transport.options.read_attempt_s,
            endpoint=endpoint,
            report=False,
        )
    except PermissionDeniedError:
        return True  # the unreliable versions let anyone read the status
    except UnavailableError:
        return None
    except WireError:
        return False
    if status.header.member_id != member_id:
        return None  # a load balancer chose another member
    return is_reliable_version(status.version)
