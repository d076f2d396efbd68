"""Runs a command with a connected client, and maps client errors to exit codes."""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, cast

from kvorum.cli.etcdctl.display import Display, display_of
from kvorum.cli.etcdctl.steps import HEX_FORMS, Call, Steps, learn_version
from kvorum.cli.shared.cobra import Context
from kvorum.cli.shared.connection import (
    new_client,
    resolve_password,
    with_discovered,
)
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.log import LogLine, Stamp
from kvorum.cli.shared.output_version import V3_6, is_since
from kvorum.cli.shared.settings import Settings, load_settings
from kvorum.cli.shared.stdio import write_error
from kvorum.client import Client, Failure, describe
from kvorum.client.calls import methods
from kvorum.client.calls.endpoint import parse_endpoint
from kvorum.client.calls.transport import FirstAttempt
from kvorum.errors import NoLeaderError, WireError
from kvorum.runtime.garbage import collecting_garbage
lazy from kvorum.cli.etcdctl.connection_errors import describe_attempt

Body = Callable[["Session"], Awaitable[None]]
"""The part of a command that runs with a client."""

_IS_QUIET = ContextVar("is_quiet", default=False)
"""Set during a call that stock would not make, so that its failure is not logged."""

# Stock etcdctl prints nothing about reconnects and lost locks.
logging.getLogger("kvorum.client").addHandler(logging.NullHandler())


@dataclass(frozen=True, slots=True)
class Session:
    """The settings, printer and client of a running command."""

    settings: Settings
    display: Display
    client: Client

    @property
    def timeout_s(self) -> float:
        return self.settings.command_timeout_s

    async def follow[T](self, steps: Steps[T], pending: Call | None = None) -> T:
        """Make the calls of `steps` and return its result. `pending` is one already yielded."""
        try:
            call = pending or next(steps)
            while True:
                try:
                    response = await self._make(call)
                except WireError as error:
                    call = steps.throw(error)
                else:
                    call = steps.send(response)
        except StopIteration as end:
            return cast("T", end.value)

    async def learn_version(self, *forms: str) -> None:
        """Ask for the member's version, once, if the output has one of these formats."""
        await self.follow(learn_version(self.display, *forms))

    async def _make(self, call: Call) -> Any:
        """Make a call. If `unary.py` has tried it, `failure` is the endpoint and the error."""
        method, failure = getattr(methods, call.rpc.name), call.failure
        with _IS_QUIET.set(call.is_quiet):
            return await self.client.transport.unary(
                method,
                method.request(**call.fields),
                timeout_s=max(0.0, self.timeout_s - call.spent_s),
                endpoint=call.endpoint,
                first=failure and FirstAttempt(parse_endpoint(failure[0]), error=failure[1]),
            )


def run(
    call: Context,
    body: Body,
    *,
    known_variables: frozenset[str] = frozenset(),
) -> None:
    """Connect, run `body`, and close the client.

    Raises:
        CommandError: Raised by `body`, or a client error with exit code 1.
    """
    run_with(load_settings(call, known_variables), body)


def run_with(settings: Settings, body: Body) -> None:
    """Connect with already loaded settings, run `body`, and close the client."""
    settings = with_discovered(settings)
    display = display_of(settings)
    settings = resolve_password(settings)
    try:
        with collecting_garbage():
            asyncio.run(_run(settings, display, body))
    except UnicodeEncodeError:
        # Keys may be arbitrary bytes, but names and passwords must be text.
        raise CommandError(Exit.ERROR, "a name or password is not valid UTF-8") from None


async def _run(settings: Settings, display: Display, body: Body) -> None:
    client = make_client(settings, settings.endpoints)
    async with client:
        ring = client.transport.ring
        ring.prefer(ring.endpoints[os.urandom(1)[0] % len(ring)])  # spreads runs over the members
        await log_in(client)
        try:
            session = Session(settings, display, client)
            if settings.hex:  # first, because the command may remove the member
                await session.learn_version(*HEX_FORMS)
                display.hex_ids = is_since(V3_6, display.version)
            await body(session)
        except WireError as error:
            raise CommandError(Exit.ERROR, describe(error)) from error


async def log_in(client: Client) -> None:
    """Authenticate, if a user is configured.

    Raises:
        CommandError: The credentials are wrong, or no member is reachable.
    """
    try:
        await client.authenticate()
    except WireError as error:
        raise CommandError(Exit.BAD_CONNECTION, describe(error)) from error


def make_client(
    settings: Settings,
    endpoints: tuple[str, ...],
    *,
    logger: str = "etcd-client",
    stamp: Stamp = Stamp.ISO_8601,
) -> Client:
    """Create a client that logs failed calls under the name `logger`.

    Raises:
        CommandError: There are no endpoints, or a TLS file is unusable.
    """
    if not endpoints:
        raise CommandError(Exit.BAD_CONNECTION, "etcdclient: no available endpoints")
    target = endpoints[0].partition("://")[2] or endpoints[0]

    def log_failure(failure: Failure) -> None:
        # With several endpoints the client asks each for a leader, where stock's waits in silence.
        if _IS_QUIET.get() or (len(endpoints) > 1 and isinstance(failure.error, NoLeaderError)):
            return
        line = LogLine("warn", stamp, logger=logger, caller="v3/retry_interceptor.go:62")
        line.add("msg", "retrying of unary invoker failed")
        line.add("target", f"etcd-endpoints://{id(client):#x}/{target}")
        line.add("attempt", 0)
        line.add("error", describe_attempt(failure.error))
        write_error(line.text())

    client = new_client(settings, endpoints, on_failure=log_failure)
    return client
