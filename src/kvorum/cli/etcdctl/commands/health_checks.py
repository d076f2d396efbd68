"""`etcdctl endpoint health` with the client library, which reports every failure."""

import asyncio
from time import perf_counter_ns

from kvorum.cli.etcdctl.commands.health import HEALTH_KEY
from kvorum.cli.etcdctl.display import Display, EndpointHealth, display_of
from kvorum.cli.etcdctl.session import Session, make_client
from kvorum.cli.etcdctl.steps import endpoints_of
from kvorum.cli.shared.cobra import Context
from kvorum.cli.shared.connection import resolve_password, with_discovered
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.log import Stamp
from kvorum.cli.shared.settings import Settings
from kvorum.client import Client, describe
from kvorum.errors import PermissionDeniedError, WireError
from kvorum.golang.text import format_duration
from kvorum.proto.alarms import alarm_name
from kvorum.proto.rpc_pb2 import AlarmResponse


def check_health(call: Context, settings: Settings) -> None:
    """Print the health of each endpoint.

    Raises:
        CommandError: One is unhealthy.
    """
    settings = with_discovered(settings)
    display = display_of(settings)
    settings = resolve_password(settings)
    healths = asyncio.run(_healths(call, settings, display))
    display.endpoint_health(healths)
    if any(health.error for health in healths):
        raise CommandError(Exit.ERROR, "unhealthy cluster")


async def _healths(call: Context, settings: Settings, display: Display) -> list[EndpointHealth]:
    """Check all endpoints concurrently, and return the results in order of completion."""
    endpoints = settings.endpoints
    if call.get_bool("cluster"):
        async with make_client(settings, endpoints) as client:
            session = Session(settings, display, client)
            endpoints = await session.follow(endpoints_of(call, settings))
    checks = [_health(settings, display, endpoint) for endpoint in endpoints]
    return [await check for check in asyncio.as_completed(checks)]


async def _health(settings: Settings, display: Display, endpoint: str) -> EndpointHealth:
    client = make_client(settings, (endpoint,), logger="client", stamp=Stamp.SECONDS)
    async with client:
        try:
            await client.authenticate()
        except WireError as error:
            return EndpointHealth(endpoint=endpoint, healthy=False, error=describe(error))
        start_ns = perf_counter_ns()
        error_text = ""
        try:
            await client.kv.get(HEALTH_KEY, timeout_s=settings.command_timeout_s)
        except PermissionDeniedError:
            pass  # the denial itself required quorum
        except WireError as error:
            error_text = describe(error)
        took = format_duration(perf_counter_ns() - start_ns)
        if not error_text:
            error_text = await _alarms(client, settings.command_timeout_s)
            await Session(settings, display, client).learn_version("table")
    return EndpointHealth(endpoint=endpoint, healthy=not error_text, took=took, error=error_text)


async def _alarms(client: Client, timeout_s: float) -> str:
    """Describe the cluster's active alarms, or return "" if there are none."""
    try:
        response: AlarmResponse = await client.maintenance.alarms(timeout_s=timeout_s)
    except WireError:
        return "Unable to fetch the alarm list"
    names = [alarm_name(alarm.alarm) for alarm in response.alarms]
    return "Active Alarm(s): " + "".join(f"{name} " for name in names) if names else ""
