"""The conversion of watch responses, against one event at a time."""

from random import Random

import pytest

from kvorum.facade.values import COLUMNS_MIN, Codec, Event
from kvorum.proto.rpc_pb2 import WatchResponse
from tests.support.seeds import seeds


@pytest.mark.parametrize("encoding", [None, "utf-8", "latin-1"])
def test_events_equal_the_response_whatever_is_empty(encoding: str | None) -> None:
    codec = Codec(encoding)
    for seed in seeds(200):
        random, response, wanted = Random(seed), WatchResponse(watch_id=3), []
        odd, revision = random.choice((0, 0, 0.05, 0.5)), 1
        for _ in range(random.randrange(4 * COLUMNS_MIN)):
            deleted, revision = random.random() < odd, revision + random.randrange(2)
            key = random.randbytes(random.randrange(1, 5))
            value = b"" if deleted or random.random() < odd else random.randbytes(3)
            kv = {"key": key, "value": value, "mod_revision": revision, "lease": seed % 2}
            response.events.add(type=int(deleted), kv=kv, prev_kv={"value": b"x"})
            wanted.append(Event(codec.decode(key), codec.decode(value), deleted, revision))
        assert codec.events(response) == wanted
