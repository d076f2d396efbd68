import pytest

from kvorum.client.calls.dial import DIAL_TIMED_OUT
from kvorum.client.errors import ConnectDeadlineError, ConnectionFailedError, DeadlineExceededError
from kvorum.ops.pod.quorum import QuorumFinder
from tests.support.ops.pod.model import Client, World, release_in


@pytest.mark.parametrize(
    ("error", "expected_s"),
    [
        (DeadlineExceededError(), [3, 6, 12, 12]),
        (ConnectDeadlineError(ConnectionFailedError(DIAL_TIMED_OUT)), [3, 6, 12, 12]),
        (ConnectDeadlineError(ConnectionFailedError("connection refused")), [3, 3, 3, 3]),
    ],
)
async def test_only_a_pod_that_may_be_slow_gets_more_time(monkeypatch, error, expected_s):
    async def fail(*_, timeout_s, **__):
        given_s.append(timeout_s)
        raise error

    given_s = []
    monkeypatch.setattr(Client, "unary", fail)
    finder = QuorumFinder(release_in("prod"), Client(World(1, 1, monkeypatch)))
    for _ in expected_s:
        assert await finder.find(7, [0], {}) is None
    assert given_s == expected_s
