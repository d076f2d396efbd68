"""What one client of the proxy hears of its watches."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.proto.rpc_pb2 import ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse
from kvorum.proxy.watch_broadcast import Feed, Receiver, Topic, WatchMetrics
from kvorum.proxy.watches import Watches
from kvorum.rpc.grpc.frames import HEAD_BYTES


class Feeds:
    """Notes who wants to watch."""

    header = ResponseHeader()

    def __init__(self) -> None:
        self.begun: list[Any] = []
        self.begin = self.begun.append


class Call:
    """Notes what the client is sent."""

    def __init__(self) -> None:
        self.sent: list[WatchResponse] = []

    def on_writable(self, _: object) -> None: ...
    def start(self) -> None: ...
    def send(self, frames: bytes) -> bool:
        self.sent.append(WatchResponse.FromString(frames[HEAD_BYTES:]))
        return True


@pytest.mark.parametrize(("told", "expected"), [(4, 1), (-1, -1)])
def test_a_refused_watch_has_the_name_that_the_client_knows(told: int, expected: int) -> None:
    """Stock 3.5 answers with the id in the request, which is the proxy's; later ones with -1."""
    feeds: Any = Feeds()
    call: Any = Call()
    watches = Watches(feeds, call)
    for _ in range(2):
        watches.message(WatchRequest(create_request=WatchCreateRequest(key=b"a")))
    watches.on_cancelled(feeds.begun[1], WatchResponse(watch_id=told, created=True, canceled=True))
    assert [(one.watch_id, one.created) for one in call.sent] == [(expected, True)]


async def test_a_feed_that_crashes_fails_its_receivers() -> None:
    async def crash() -> None:
        raise ZeroDivisionError

    failure: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()
    client: Any = SimpleNamespace(fail=failure.set_result)
    feeds: Any = SimpleNamespace(metrics=WatchMetrics(), ended=lambda _: None)
    watcher: Any = SimpleNamespace(wait_created=crash, cancel=lambda: None, last_response=None)
    topic = Topic(b"key", b"", False, ())
    feed = Feed(
        feeds, Receiver(client, 1, topic, 0, wants_progress=False, takes_fragments=False), watcher
    )
    await asyncio.wait([feed.task])
    assert isinstance(failure.result().__cause__, ZeroDivisionError)
