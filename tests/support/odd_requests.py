"""Requests in forms that no client library writes, and that a member may get all the same."""

import random
from collections.abc import Iterator

from kvorum.proto.rpc_pb2 import DeleteRangeRequest, PutRequest
from kvorum.proto.wire import delimited, varint
from tests.support.calls import DEADLINE_S, Calls

_GROUP, _GROUP_END = varint(99 << 3 | 3), varint(99 << 3 | 4)


def nested_txn(depth: int, put: bytes) -> bytes:
    """A transaction with one put, within `depth` others."""
    txn = delimited(b"\x12", delimited(b"\x12", put))
    for _ in range(depth):
        txn = delimited(b"\x12", delimited(b"\x22", txn))
    return txn


def unknown_groups(depth: int) -> bytes:
    """A field that nobody knows, nested `depth` deep."""
    return _GROUP * depth + _GROUP_END * depth


def odd_requests(seed: int, count: int) -> Iterator[tuple[str, bytes]]:
    """Methods and requests by chance: fields of them twice, in another order, of the wrong type."""
    chance = random.Random(seed)
    for number in range(count):
        put = _odd(chance, PutRequest(key=b"%d" % number, value=b"v").SerializeToString())
        if chance.random() < 0.3:
            yield "Put", put
            continue
        other = PutRequest(key=b"%d" % number, value=b"w").SerializeToString()
        deletion = DeleteRangeRequest(key=b"%d" % (number - 1)).SerializeToString()
        parts = [delimited(b"\x12", put), delimited(b"\x12", other), delimited(b"\x1a", deletion)]
        operation = b"".join(chance.sample(parts, chance.randint(1, 3)))
        yield "Txn", _odd(chance, delimited(b"\x12", operation))


def _odd(chance: random.Random, message: bytes) -> bytes:
    """The message with one more field, or as it is."""
    field = varint(chance.randint(0, 8) << 3 | chance.randint(0, 5))
    value = chance.choice((b"", b"\0", b"\x01a", b"\x81\0a", b"abcd", b"\xff" * 9 + b"\x01"))
    more = chance.choice((b"", field + value, unknown_groups(2)))
    return more + message if chance.random() < 0.5 else message + more


def send(calls: Calls, method: str, request: bytes) -> bytes:
    """Call a method of KV with bytes as they are."""
    answer: bytes = calls.channel.unary_unary(f"/etcdserverpb.KV/{method}")(
        request, timeout=DEADLINE_S
    )
    return answer
