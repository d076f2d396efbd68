"""A server that relays calls to a real member, except for one fault at one step."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any, NamedTuple

import grpc

from kvorum.client import Client
from kvorum.client.calls import methods
from kvorum.errors import WireError
from kvorum.proto.rpc_pb2 import AuthenticateResponse
from tests.support.client.fakes import _METHODS, FakeMember, fail

STALL, CLOSE, END = "stall", "close", "end with OK"
Fault = WireError | str

BIDIRECTIONAL = (methods.WATCH.path, methods.LEASE_KEEP_ALIVE.path)
SERVER_STREAMS = (methods.SNAPSHOT, methods.RANGE_STREAM)


class Step(NamedTuple):
    """The `number`th message, from 0, of an RPC in one direction."""

    rpc: str
    is_response: bool
    number: int


class ScriptedMember(FakeMember):
    """Relays to `upstream`, or without one gives empty responses. It accepts every login.

    Attributes:
        steps: The steps so far.
        script: The step at which a fault occurs, and the fault.
        on_fault: Makes time pass for a stall, or closes the connections.
    """

    def __init__(self) -> None:
        super().__init__()
        self.upstream: Client | None = None
        self.on_fault: Callable[[Fault], object] = lambda _: None
        self.begin(None)

    def begin(self, script: tuple[Step, Fault] | None) -> None:
        self.script = script
        self.steps: list[Step] = []
        self._counts: Counter[tuple[str, bool]] = Counter()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        method = _METHODS[details.method]

        async def handle(requests: AsyncIterator[Any], context: Any) -> None:
            relay = self._stream if method.path in BIDIRECTIONAL else self._unary
            try:
                await relay(method, requests, context, self.steps)
            except WireError as error:
                await fail(context, error)
            except EOFError:
                pass

        return grpc.stream_stream_rpc_method_handler(
            handle, method.request.FromString, method.response.SerializeToString
        )

    async def _step(self, method: Any, steps: list[Step], *, is_response: bool) -> None:
        if steps is not self.steps:  # left over from the previous case
            raise EOFError
        rpc = method.path.rpartition("/")[2]
        step = Step(rpc, is_response, self._counts[rpc, is_response])
        self._counts[rpc, is_response] += 1
        steps.append(step)
        if self.script is None or self.script[0] != step:
            return
        fault = self.script[1]
        if isinstance(fault, WireError):
            raise fault.with_traceback(None)
        if fault == END:
            raise EOFError
        self.on_fault(fault)
        await asyncio.Event().wait()

    async def _unary(self, method: Any, requests: Any, context: Any, steps: list[Step]) -> None:
        request = await anext(requests)
        await self._step(method, steps, is_response=False)
        if method is methods.AUTHENTICATE:
            response = AuthenticateResponse(token="token")
        elif self.upstream is None:
            response = method.response()
        else:
            response = await self.upstream.transport.unary(method, request, timeout_s=None)
        for _ in range(2 if method in SERVER_STREAMS else 1):
            await self._step(method, steps, is_response=True)
            await context.write(response)

    async def _stream(self, method: Any, requests: Any, context: Any, steps: list[Step]) -> None:
        stream = await self.upstream.transport.open_stream(method)

        async def send() -> None:
            async for request in requests:
                if method is not methods.WATCH or request.HasField("create_request"):
                    await self._step(method, steps, is_response=False)
                await stream.send(request)

        async def receive() -> None:
            while True:
                response = await stream.receive()
                if method is not methods.WATCH or response.created or response.events:
                    await self._step(method, steps, is_response=True)
                async with writing:
                    await context.write(response)

        writing = asyncio.Lock()
        tasks = [asyncio.create_task(send()), asyncio.create_task(receive())]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await writing.acquire()  # grpcio sends no status after a cancelled write
            done.pop().result()
        finally:
            stream.cancel()
            for task in tasks:
                task.cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.gather(*tasks, return_exceptions=True)
