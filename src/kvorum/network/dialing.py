"""The dialer of every outgoing connection.

Failures are `OSError`s with the text that Go's package net would give, which operators search for.

Source: RFC 8305 (Happy Eyeballs).
"""

import asyncio
import os
import socket
import sys
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from kvorum.network.resolving import look_up_host, socket_address
from kvorum.runtime.threads import start_call

STAGGER_S: Final = 0.25
"""The head start of each address of a host name over the next."""
LAST_START_S: Final = 0.75
"""With many addresses the head start shrinks, so that all are tried within a dial timeout."""


async def dial_tcp(host: str, port: int, local_address: str = "") -> socket.socket:
    """Return a non-blocking socket to the first address of `host` that accepts a connection.

    The caller sets the timeout. `local_address` is the source address; empty lets the system pick.

    Raises:
        OSError
    """
    try:
        addresses = await _wait_for_addresses(host)
    except OSError as error:
        raise OSError(f"dial tcp: {error}") from None
    if local_address:
        addresses = [address for address in addresses if (":" in address) == (":" in local_address)]
        if not addresses:
            raise OSError(f"dial tcp: address {local_address}: no suitable address found")
    attempts = [partial(_connect, address, port, local_address) for address in addresses]
    if len(attempts) == 1:
        return await attempts[0]()
    return await race(attempts, min(STAGGER_S, LAST_START_S / len(attempts)), socket.socket.close)


def dial_blocking(
    address: tuple[str, int], timeout_s: float, _source_address: None = None
) -> socket.socket:
    """Replace `socket.create_connection`. Here the timeout covers the lookup and all addresses.

    Raises:
        OSError
    """

    async def dial() -> socket.socket:
        try:
            async with asyncio.timeout(timeout_s):
                return await dial_tcp(*address)
        except TimeoutError:
            raise TimeoutError("timed out") from None

    # In another thread, because this one may already run an event loop.
    sock = start_call(lambda: asyncio.run(dial())).result()
    sock.settimeout(timeout_s)
    return sock


def dial_unix(path: str) -> socket.socket:
    """Return a non-blocking socket to `path`. It never waits: a full backlog fails, as in Go.

    Raises:
        OSError
    """
    if not hasattr(socket, "AF_UNIX"):
        raise OSError(f"dial unix {path}: this system has no Unix sockets")
    with _new_socket(socket.AF_UNIX, f"unix {path}") as sock:
        sock.connect(path)
    return sock


async def open_transport(
    sock: socket.socket, make_protocol: Callable[[], asyncio.Protocol]
) -> tuple[asyncio.Transport, asyncio.Protocol]:
    """Hand a connected socket to the event loop. A cancellation aborts the connection.

    If uvloop's own call is cancelled, it closes the socket without `connection_lost`, although the
    protocol may have received data. The protocol would then never break its reference cycles.
    """

    def abort(opened: asyncio.Task[tuple[asyncio.Transport, asyncio.Protocol]]) -> None:
        if _has_succeeded(opened):
            opened.result()[0].abort()  # the transport

    # If uvloop 0.21's `create_connection` is cancelled, it closes the descriptor but leaves it in
    # `sock`, which later closes whichever file has that number then.
    loop = asyncio.get_running_loop()
    opening = loop.create_task(loop.connect_accepted_socket(make_protocol, sock))
    try:
        return await asyncio.shield(opening)
    except asyncio.CancelledError:
        opening.add_done_callback(abort)
        raise


async def race[T](
    attempts: Iterable[Callable[[], Coroutine[Any, Any, T]]],
    stagger_s: float,
    discard: Callable[[T], object] = lambda _result: None,
) -> T:
    """Return the result of the first attempt that succeeds, and cancel the others.

    The next one starts after `stagger_s`, or as soon as one fails. `discard` gets the results of
    those that succeed in vain.

    Raises:
        Exception: All failed. Like Go, this reports the error of the first.
    """
    waiting = deque(attempts)
    tasks: list[asyncio.Task[T]] = []
    running: set[asyncio.Task[T]] = set()
    winner = None
    try:
        while winner is None and (waiting or running):
            if waiting:
                tasks.append(asyncio.create_task(waiting.popleft()()))
                running.add(tasks[-1])
            done, running = await asyncio.wait(
                running, timeout=stagger_s if waiting else None, return_when=asyncio.FIRST_COMPLETED
            )
            winner = next(filter(_has_succeeded, done), None)
        return (winner or tasks[0]).result()
    finally:
        for task in tasks:  # `cancel` returns False for one that has already ended
            if task is not winner and not task.cancel() and _has_succeeded(task):
                discard(task.result())


def _has_succeeded(task: asyncio.Task[Any]) -> bool:
    return not task.cancelled() and task.exception() is None


async def _wait_for_addresses(host: str) -> list[str]:
    lookup = look_up_host(host)
    return lookup.result() if lookup.done() else await asyncio.wrap_future(lookup)


async def _connect(address: str, port: int, local_address: str) -> socket.socket:
    family, target = socket_address(address, port)
    shown = f"tcp [{address}]:{port}" if ":" in address else f"tcp {address}:{port}"
    loop = asyncio.get_running_loop()
    with _new_socket(family, shown) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if local_address:
            sock.bind(socket_address(local_address, port=0)[1])  # any free port
        if sys.platform == "win32":  # its event loop has no `add_writer`
            await loop.sock_connect(sock, target)
            return sock
        # uvloop's `sock_connect` resolves the address again, in its thread pool, without its zone.
        try:
            sock.connect(target)
        except BlockingIOError, InterruptedError:
            is_over = asyncio.Event()
            loop.add_writer(sock, is_over.set)
            try:
                await is_over.wait()
            finally:
                loop.remove_writer(sock)
            if number := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(number, os.strerror(number)) from None
    return sock


@contextmanager
def _new_socket(family: int, target: str) -> Iterator[socket.socket]:
    """Yield a non-blocking socket, which is closed unless the block succeeds."""
    try:
        with closed_on_error(socket.socket(family)) as sock:
            sock.setblocking(False)
            yield sock
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise OSError(f"dial {target}: connect: {reason}") from None


@contextmanager
def closed_on_error(sock: socket.socket) -> Iterator[socket.socket]:
    """Close `sock` if the block fails or is cancelled."""
    try:
        yield sock
    except BaseException:
        sock.close()
        raise
