"""Calls that come to the member as records."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

from kvorum.errors import Code
from kvorum.http2.headers import DecodedHeaders
from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.rpc.frontend.member_side import FrontendDispatcher
from kvorum.rpc.frontend.records import CANCEL, DEFINE, EXPIRE, FIRST_KIND, REQUEST, RESPONSE, Kind
from tests.unit.rpc.peer import BUG, ECHO, FAIL, LATER, Methods

MESSAGE = RangeRequest(key=b"k").SerializeToString()
DEADLINE_S = 10.0


class FrontEnd:
    """A front's end of the link."""

    def __init__(
        self, connection: socket.socket, methods: Methods, side: FrontendDispatcher
    ) -> None:
        self.connection = connection
        self.methods = methods
        self.side = side
        self._buffer = b""

    async def tell(self, *records: tuple[int, int, bytes]) -> None:
        data = b"".join(
            REQUEST.pack(len(data), number, kind) + data for number, kind, data in records
        )
        await asyncio.get_running_loop().sock_sendall(self.connection, data)

    async def answer(self) -> tuple[int, int, bytes]:
        """Number, status and bytes of the next answer."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                if len(self._buffer) >= RESPONSE.size:
                    size, number, status = RESPONSE.unpack_from(self._buffer)
                    end = RESPONSE.size + size
                    if len(self._buffer) >= end:
                        data, self._buffer = self._buffer[RESPONSE.size : end], self._buffer[end:]
                        return number, status, data
                self._buffer += await asyncio.get_running_loop().sock_recv(self.connection, 65536)


@asynccontextmanager
async def front_of(paths: Sequence[str]) -> AsyncIterator[FrontEnd]:
    """A front that has defined a kind for each path, in their order."""
    methods = Methods()
    server: Any = None  # these methods are not the server's
    side = FrontendDispatcher(methods.app, server)
    ours, theirs = socket.socketpair()
    with ours:
        ours.setblocking(False)
        theirs.setblocking(False)
        await asyncio.get_running_loop().connect_accepted_socket(lambda: side, theirs)
        front = FrontEnd(ours, methods, side)
        for number, path in enumerate(paths):
            fields = [(b":path", path.encode()), (b"content-type", b"application/grpc")]
            kind = Kind("127.0.0.1:1", b"", DecodedHeaders(fields)).encode()
            await front.tell((FIRST_KIND + number, DEFINE, kind))
        yield front
        side.close()


def run(test: Any) -> None:
    asyncio.run(asyncio.wait_for(test, DEADLINE_S))


def test_each_call_gets_its_answer_or_its_error() -> None:
    async def test() -> None:
        async with front_of([ECHO, FAIL, BUG]) as front:
            await front.tell(*((number, FIRST_KIND + number, MESSAGE) for number in range(3)))
            assert await front.answer() == (0, 0, b"k")
            assert await front.answer() == (1, 3, b"etcdserver: key is not provided")
            number, status, _ = await front.answer()
            assert (number, status) == (2, Code.INTERNAL)
            await front.tell((3, FIRST_KIND, b"\xff"))
            assert (await front.answer())[:2] == (3, Code.INTERNAL)

    run(test())


def test_a_call_that_nobody_waits_for_is_given_up() -> None:
    async def test() -> None:
        async with front_of([LATER, ECHO]) as front:
            await front.tell((1, FIRST_KIND, MESSAGE), (2, FIRST_KIND, MESSAGE))
            await front.tell((1, CANCEL, b""), (2, EXPIRE, b""))
            number, status, text = await front.answer()
            assert (number, status) == (2, Code.DEADLINE_EXCEEDED), text
            assert [future.cancelled() for future in front.methods.futures] == [True, True]
            figures = front.methods.app.metrics.method(LATER)
            assert figures.failed == {Code.CANCELLED: 1, Code.DEADLINE_EXCEEDED: 1}
            await front.tell((3, FIRST_KIND + 1, MESSAGE))
            assert await front.answer() == (3, 0, b"k")

    run(test())


def test_what_a_front_asked_ends_with_it() -> None:
    async def test() -> None:
        async with front_of([LATER, ECHO]) as front:
            gone = asyncio.Event()
            front.side.on_lost = gone.set
            await front.tell((1, FIRST_KIND, MESSAGE), (2, FIRST_KIND + 1, MESSAGE))
            assert await front.answer() == (2, 0, b"k")
            front.connection.close()
            await gone.wait()
            assert front.methods.futures[0].cancelled()

    run(test())
