"""A command with a client: settings, display, connection, and what its errors become."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from kvorum.cli.etcdctl.connection_errors import describe_attempt
from kvorum.cli.etcdctl.display import Display, display_of
from kvorum.cli.etcdctl.display.output_version import is_new
from kvorum.cli.shared.cobra import Call
from kvorum.cli.shared.connection import (
    ask_password,
    new_client,
    start_transport_log,
    with_discovered,
)
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.log import LogLine, Stamp
from kvorum.cli.shared.settings import Settings, load_settings
from kvorum.cli.shared.stdio import write_error
from kvorum.client import Client, Failure, describe
from kvorum.errors import WireError

Body = Callable[["Session"], Awaitable[None]]
"""What a command does once it has a client."""

HEX_FORMS = ("fields", "json")
"""Forms in which --hex has had another effect since 3.6."""


@dataclass(frozen=True, slots=True)
class Session:
    """What a command works with."""

    settings: Settings
    display: Display
    client: Client

    @property
    def timeout_s(self) -> float:
        """The time limit of a call, for the commands that have one."""
        return self.settings.command_timeout_s

    async def is_new(self) -> bool:
        """Whether the member in use came with an etcdctl of 3.6 or later.

        For where it matters and no answer tells; see `kvorum.cli.etcdctl.display.output_version`.
        """
        try:
            status = await self.client.maintenance.status(timeout_s=self.timeout_s)
        except WireError:
            return True  # no reason to fail: it is about words
        return is_new(status.version)


def settings_of(call: Call, known_variables: frozenset[str] = frozenset()) -> Settings:
    """The settings of a run, from its flags and the environment.

    Raises:
        CommandError: they contradict each other, or no endpoint is found by DNS.
    """
    return with_discovered(load_settings(call, known_variables))


def run(
    call: Call,
    body: Body,
    *,
    known_variables: frozenset[str] = frozenset(),
) -> None:
    """Connect, run `body`, close.

    Raises:
        CommandError: as `body` does, or for an error of the client: exit code 1 and its text.
    """
    run_with(load_settings(call, known_variables), body)


def run_with(settings: Settings, body: Body) -> None:
    """As `run`, with settings that were read before."""
    settings = with_discovered(settings)
    display = display_of(settings)
    settings = ask_password(settings)
    start_transport_log(settings)
    try:
        asyncio.run(_run(settings, display, body))
    except UnicodeEncodeError:
        # Keys may be any bytes, but names and passwords are text.
        raise CommandError(Exit.ERROR, "a name or password is not valid UTF-8") from None


async def _run(settings: Settings, display: Display, body: Body) -> None:
    client = make_client(settings, settings.endpoints)
    async with client:
        await log_in(client)
        try:
            session = Session(settings, display, client)
            if settings.hex and display.name in HEX_FORMS:
                display.hex_ids = await session.is_new()
            await body(session)
        except WireError as error:
            raise CommandError(Exit.ERROR, describe(error)) from error


async def log_in(client: Client) -> None:
    """Fetch the token of the user, if there is one.

    Raises:
        CommandError: wrong user or password, or nobody answers.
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
    """A client with the settings' options; failed calls are logged under `logger`.

    Raises:
        CommandError: no endpoint, or TLS files that cannot be used.
    """
    if not endpoints:
        raise CommandError(Exit.BAD_CONNECTION, "etcdclient: no available endpoints")
    target = endpoints[0].partition("://")[2] or endpoints[0]

    def log_failure(failure: Failure) -> None:
        line = LogLine("warn", stamp, logger=logger, caller="v3/retry_interceptor.go:62")
        line.add("msg", "retrying of unary invoker failed")
        line.add("target", f"etcd-endpoints://{id(client):#x}/{target}")
        line.add("attempt", 0)
        line.add("error", describe_attempt(failure.error))
        write_error(line.text())

    client = new_client(settings, endpoints, on_failure=log_failure)
    return client


async def endpoints_of(call: Call, session: Session) -> tuple[str, ...]:
    """The endpoints of a command with the flag --cluster."""
    if call.on("cluster"):
        return await cluster_endpoints(session.client, session.timeout_s)
    return session.settings.endpoints


async def cluster_endpoints(client: Client, timeout_s: float) -> tuple[str, ...]:
    """The client URLs of every member.

    Raises:
        CommandError: nobody tells.
    """
    try:
        response = await client.cluster.member_list(timeout_s=timeout_s)
    except WireError as error:
        raise CommandError(
            Exit.ERROR,
            f"failed to fetch endpoints from etcd cluster member list: {describe(error)}",
        ) from error
    return tuple(url for member in response.members for url in member.clientURLs)
