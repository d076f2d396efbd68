"""Builds a client from the connection flags: TLS, SRV discovery and credentials."""

from collections.abc import Callable

from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.settings import Settings, tls_options
from kvorum.cli.shared.stdio import write_error
from kvorum.client import Client, ClientOptions, Failure
from kvorum.client.options import RECEIVE_BYTES_MAX, SEND_BYTES_MAX
from kvorum.errors import ConfigError
from kvorum.golang.quote import quote
lazy from kvorum.cli.shared.passwords import prompt_password
lazy from kvorum.client.calls.http import http_connection
lazy from kvorum.client.calls.srv import LookupFailedError, client_endpoints

DIAL_TIMEOUT_S_UNSET = 20.0
"""For --dial-timeout=0. Source: grpc-go, the minimum time of a connection attempt."""

HTTP_TIMEOUT_S = 5.0


def new_client(
    settings: Settings,
    endpoints: tuple[str, ...],
    *,
    on_failure: Callable[[Failure], None] | None = None,
) -> Client:
    """Return a client for the settings; `on_failure` is called for each failed request.

    Raises:
        CommandError: the TLS files or the credentials are invalid.
    """
    known_user = settings.user and settings.password
    try:
        return Client(
            endpoints,
            user=settings.user if known_user else None,
            password=settings.password if known_user else None,
            token=settings.auth_jwt_token or None,
            tls=tls_options(settings),
            options=ClientOptions(
                timeout_s=settings.command_timeout_s,
                dial_timeout_s=_positive(settings.dial_timeout_s, DIAL_TIMEOUT_S_UNSET),
                keepalive_time_s=settings.keepalive_time_s,
                keepalive_timeout_s=settings.keepalive_timeout_s,
                verify_tls=not settings.insecure_skip_tls_verify,
                send_bytes_max=_positive(settings.max_request_bytes, SEND_BYTES_MAX),
                receive_bytes_max=min(
                    _positive(settings.max_recv_bytes, RECEIVE_BYTES_MAX), RECEIVE_BYTES_MAX
                ),
            ),
            on_failure=on_failure,
        )
    except ConfigError as error:
        raise bad_args(str(error)) from error
    except UnicodeEncodeError:
        raise CommandError(Exit.ERROR, "a name or password is not valid UTF-8") from None


def _positive[NumberT: (int, float)](value: NumberT, otherwise: NumberT) -> NumberT:
    return value if value > 0 else otherwise


def with_discovered(settings: Settings) -> Settings:
    """Return the settings with the endpoints from DNS SRV discovery, if that is enabled."""
    if settings.discovery_srv and (endpoints := _discovered(settings)):
        return settings.replace(endpoints=endpoints)
    return settings


def _discovered(settings: Settings) -> tuple[str, ...]:
    """Look up the endpoints in DNS. Without --insecure-discovery, only https ones are kept."""
    try:
        endpoints = client_endpoints(settings.discovery_srv, settings.discovery_srv_name)
    except LookupFailedError as error:
        raise CommandError(Exit.ERROR, str(error)) from None
    if settings.insecure_discovery:
        return tuple(endpoints)
    for endpoint in endpoints:
        if not endpoint.startswith("https://"):
            write_error(f"ignoring discovered insecure endpoint {quote(endpoint)}\n")
    return tuple(endpoint for endpoint in endpoints if endpoint.startswith("https://"))


def http_get(settings: Settings, endpoint: str, path: str) -> bytes:
    """Return the body of an HTTP GET on a member's client port, such as `/metrics`.

    Raises:
        OSError, http.client.HTTPException
    """
    verify = not settings.insecure_skip_tls_verify
    connection = http_connection(
        endpoint, tls_options(settings), verify=verify, timeout_s=HTTP_TIMEOUT_S
    )
    try:
        connection.request("GET", path)
        return connection.getresponse().read()
    finally:
        connection.close()


def resolve_password(settings: Settings, prompt: str = "Password: ") -> Settings:
    """Split `--user name:password`, or prompt for a missing password.

    Source: etcdctl's getUsernamePassword.
    """
    if not settings.user or settings.password:
        return settings
    user, separator, password = settings.user.partition(":")
    if separator:
        return settings.replace(user=user, password=password)
    return settings.replace(password=prompt_password(prompt))
