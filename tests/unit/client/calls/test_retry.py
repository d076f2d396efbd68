"""The error of a request whose attempts all failed."""

import pytest

from kvorum.client import ClientOptions, ConnectDeadlineError, ConnectionFailedError
from kvorum.client.calls.endpoint import EndpointRing
from kvorum.client.calls.retry import Deadline, Retry
from kvorum.client.calls.token import TokenSource
from kvorum.client.errors import DeadlineExceededError

DEAD = "127.0.0.1:1"


@pytest.mark.parametrize("reasons", [["refused", DeadlineExceededError.text], ["refused"]])
async def test_deadline_error_keeps_previous_connection_error(
    reasons: list[str],
) -> None:
    ring = EndpointRing([DEAD])
    token = TokenSource(None, None, lambda _: pytest.fail("there is no user"), None)
    retry = Retry(ClientOptions(), ring, token, Deadline(0.0), is_read=True)
    for reason in reasons:
        raised = await retry.after(ring.current, ConnectionFailedError(reason, DEAD))
    assert isinstance(raised, ConnectDeadlineError)
    assert raised.connection_error.message == "refused"
