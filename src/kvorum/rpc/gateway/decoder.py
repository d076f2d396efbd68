"""Turns JSON bodies into protobuf bytes, in a worker process if that may take long.

A body of 4 MB can hold a million values and cost seconds. A thread would not protect the event
loop: the JSON parser, the garbage collector and freeing the values all keep the GIL.

Run as a module, this is the worker. It serves the socket on its standard input until that closes.
"""

import asyncio
import pickle
import signal
import socket
import subprocess
from contextlib import suppress
from functools import partial
from typing import Any, Final

from google.protobuf.message import Error as ProtobufError

from kvorum.errors import Code, StatusError, UnavailableError
from kvorum.proto.rpc_pb2 import TxnRequest
from kvorum.proto.versions import Version
from kvorum.rpc.gateway.body import read_body
from kvorum.rpc.gateway.dialect import Dialect
from kvorum.rpc.gateway.jsonpb import TOO_DEEP
from kvorum.rpc.gateway.routes import routes
from kvorum.rpc.grpc.frames import too_large
from kvorum.rpc.grpc.large_requests import is_large_txn, parse_inline, parse_txn
from kvorum.rpc.metrics.calls import Audit
from kvorum.runtime.children import module_command, module_environment
from kvorum.server.scheduling.fair_semaphore import FairSemaphore
from kvorum.server.scheduling.time_budget import current_client

MAX_INLINE_BYTES: Final = 32 * 1024
MAX_INLINE_VALUES: Final = 2_000
MAX_ERROR_CHARS: Final = 64 * 1024
"""An error may quote a value of any length."""
WORKER_IDLE_S: Final = 30.0
_LENGTH_BYTES: Final = 4


class BodyError(StatusError):
    """The body is not the method's message, as opposed to a message that exceeds a limit."""

    def __init__(self, text: str) -> None:
        super().__init__(Code.INVALID_ARGUMENT, text)


def is_cheap(body: bytes) -> bool:
    """Return whether `body` is safe to decode on the event loop, whatever it contains."""
    return len(body) <= MAX_INLINE_BYTES and sum(map(body.count, b",[{")) <= MAX_INLINE_VALUES


def to_protobuf(kind: Any, body: bytes, dialect: Dialect, size_max: int) -> bytes:
    """Convert a JSON body to an encoded protobuf message.

    Raises:
        BodyError: it is not a valid `kind` message.
        StatusError: it is too large, or nested too deeply.
    """
    try:
        message = read_body(kind, body.decode("utf-8", "surrogateescape"), dialect)
    except StatusError as error:
        raise BodyError(error.message[:MAX_ERROR_CHARS]) from None
    try:
        raw: bytes = message.SerializeToString()
    except ProtobufError, RecursionError:
        raise StatusError(Code.INVALID_ARGUMENT, TOO_DEEP) from None
    if len(raw) > size_max:
        raise too_large(len(raw), size_max)
    return raw


def from_protobuf(kind: Any, raw: bytes) -> Any:
    """Parse `raw` as gRPC does, so that nothing unparsable reaches the Raft log.

    Raises:
        StatusError: it is nested too deeply, or has too many fields.
    """
    try:
        return parse_inline(kind, raw)
    except ProtobufError, RecursionError:
        raise StatusError(Code.INVALID_ARGUMENT, TOO_DEEP) from None


class Decoder:
    """Decodes the bodies of one gateway. Its worker starts on demand and exits when idle."""

    def __init__(self, version: Version, size_max: int, audit: Audit | None = None) -> None:
        self._audit = audit
        self._version = version
        self._dialect = Dialect(version)
        self._size_max = size_max
        self._turn = FairSemaphore(1)  # the worker takes one body at a time, fairly by client
        self._parse_lock = FairSemaphore(1)
        self._worker: _Worker | None = None

    def decode(self, kind: Any, body: bytes) -> bytes:
        """Decode a body that `is_cheap`; see `to_protobuf`."""
        return to_protobuf(kind, body, self._dialect, self._size_max)

    def decode_later(self, kind: Any, body: bytes) -> asyncio.Task[bytes]:
        """Decode any body in the worker. Cancel the task to give up.

        A body that the worker has begun is finished anyway, or each retry would start a process.
        """
        return asyncio.create_task(self._decode_in_worker(kind, body), name="kvorum-json-decode")

    async def parse_txn(self, raw: bytes) -> Any:
        """Do what `from_protobuf` does, in steps if it may take long."""
        audit, kind = self._audit, TxnRequest
        if not (is_large_txn(kind, raw) or (audit is not None and audit.delays(kind, raw))):
            return from_protobuf(kind, raw)
        try:
            return await parse_txn(raw, self._parse_lock, audit)
        except ProtobufError:
            raise StatusError(Code.INVALID_ARGUMENT, TOO_DEEP) from None

    async def close(self) -> None:
        """Stop the worker, if there is one."""
        if self._worker is not None:
            await self._worker.close()

    async def _decode_in_worker(self, kind: Any, body: bytes) -> bytes:
        arguments = kind.DESCRIPTOR.full_name, body, self._version, self._size_max
        try:
            result = await self._turn.run(current_client.get(), partial(self._start, arguments))
        except (OSError, EOFError) as error:
            raise UnavailableError(f"the JSON decoder failed: {error}; try again") from None
        if isinstance(result, bytes):
            return result
        raise BodyError(result) if isinstance(result, str) else StatusError(*result)

    def _start(self, arguments: tuple[Any, ...]) -> asyncio.Task[bytes | str | tuple[int, str]]:
        """Send a body to the worker. It returns bytes, a `BodyError`'s text, or a code and text."""
        if self._worker is None or not self._worker.is_usable:
            self._worker = _Worker()
        worker, caller = self._worker, asyncio.current_task()
        assert caller is not None
        call = asyncio.create_task(worker.call(arguments), name="kvorum-json-call")
        # Work without a caller counts as idle time, so that a worker that hangs is replaced.
        caller.add_done_callback(lambda _: None if call.done() else worker.restart_idle_timer())
        return call


class _Worker:
    """One worker process, which takes one call at a time."""

    def __init__(self) -> None:
        self._socket, theirs = socket.socketpair()
        with theirs:
            try:
                self._process = subprocess.Popen(
                    module_command(__name__),
                    stdin=theirs.fileno(),
                    stdout=subprocess.DEVNULL,
                    env=module_environment(),
                )
            except OSError:
                self._socket.close()
                raise
        self._socket.setblocking(False)
        self._loop = asyncio.get_running_loop()
        self._idle_timer: asyncio.TimerHandle | None = None
        self._is_over = asyncio.Event()
        self._socket_lock = asyncio.Lock()
        # A task, so that the process also ends when the loop shuts down.
        self._owner = asyncio.create_task(self._end_when_over(), name="kvorum-json-worker")

    @property
    def is_usable(self) -> bool:
        return not self._is_over.is_set() and self._process.poll() is None

    async def call(self, arguments: tuple[Any, ...]) -> Any:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        try:
            async with self._socket_lock:
                await self._loop.sock_sendall(self._socket, pickle.dumps(arguments))
                size = int.from_bytes(await self._receive(_LENGTH_BYTES))
                result = pickle.loads(await self._receive(size))
        except BaseException:
            self._is_over.set()  # its response would go to the next caller
            raise
        self.restart_idle_timer()
        return result

    def restart_idle_timer(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._idle_timer = self._loop.call_later(WORKER_IDLE_S, self._is_over.set)

    async def close(self) -> None:
        self._is_over.set()
        await asyncio.wait([self._owner])

    async def _receive(self, size: int) -> bytearray:
        data = bytearray()
        while len(data) < size:
            chunk = await self._loop.sock_recv(self._socket, size - len(data))
            if not chunk:
                raise EOFError("its process has exited")
            data += chunk
        return data

    async def _end_when_over(self) -> None:
        try:
            await self._is_over.wait()
        finally:
            self._is_over.set()
            self._process.kill()
            try:
                await asyncio.to_thread(self._process.wait)
                # A call must first see the end of the stream: closing the socket would not wake it.
                async with self._socket_lock:
                    pass
            finally:
                self._socket.close()


def _serve(connection: socket.socket) -> None:
    requests = connection.makefile("rb")
    while True:
        name, body, version, size_max = pickle.load(requests)
        kind = next(
            route.request
            for route in routes(version).values()
            if route.request.DESCRIPTOR.full_name == name
        )
        result: bytes | str | tuple[int, str]
        try:
            result = to_protobuf(kind, body, Dialect(version), size_max)
        except BodyError as error:
            result = error.message
        except StatusError as error:
            result = error.status, error.message
        answer = pickle.dumps(result)
        connection.sendall(len(answer).to_bytes(_LENGTH_BYTES) + answer)


if __name__ == "__main__":
    # Signals to the process group are meant for the member, which lets its requests finish.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    with suppress(EOFError, ConnectionError, pickle.UnpicklingError):  # the member has exited
        _serve(socket.socket(fileno=0))
