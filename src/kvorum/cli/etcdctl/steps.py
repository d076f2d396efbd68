"""Commands as generators of unary calls, so that one command runs on either transport.

A generator yields a `Call`, and is sent the response or thrown the `WireError`. `unary.py` runs it
on blocking connections, and `session.py` with the client library, from any call onwards.
"""

from collections.abc import Generator, Mapping
lazy from typing import Any

from kvorum.cli.etcdctl.wire import MEMBER_LIST, STATUS, Rpc
from kvorum.cli.shared.cobra import Context
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.settings import Settings
from kvorum.client.errors import describe
from kvorum.errors import WireError
lazy from kvorum.base.version import ETCD_VERSION
lazy from kvorum.cli.etcdctl.display import Display
lazy from kvorum.client.calls.call_state import SilenceError

type Steps[T] = Generator[Call, Any, T]

HEX_FORMS = ("fields", "json")
"""Output formats in which the effect of --hex changed in 3.6."""


class Call:
    """A unary call.

    Args:
        rpc: The method.
        fields: Those of the request.
        endpoint: The only member to ask. With None, any of `--endpoints`.
        is_quiet: Stock would not make the call, so its failure is not logged.
    """

    def __init__(
        self,
        rpc: Rpc,
        fields: Mapping[str, int | bytes] | None = None,
        *,
        endpoint: str | None = None,
        is_quiet: bool = False,
    ) -> None:
        self.rpc, self.fields, self.endpoint, self.is_quiet = rpc, fields or {}, endpoint, is_quiet
        self.failure: tuple[str, WireError | SilenceError] | None = None
        """The endpoint and the error of a failed first attempt."""
        self.spent_s = 0.0
        """The part of `--command-timeout` which that attempt took."""


def learn_version(display: Display, *forms: str, endpoint: str | None = None) -> Steps[None]:
    """Ask for the member's version, once, if the output has one of these formats.

    For responses that carry no version; see `kvorum.cli.shared.output_version`.
    """
    if display.name not in forms or display.version:
        return
    try:
        display.version = (yield Call(STATUS, endpoint=endpoint, is_quiet=True)).version
    except WireError:
        display.version = ETCD_VERSION  # only the form of the output depends on it


def endpoints_of(call: Context, settings: Settings) -> Steps[tuple[str, ...]]:
    """Return all members' client URLs with --cluster, otherwise --endpoints.

    Raises:
        CommandError: The member list could not be fetched.
    """
    if not call.get_bool("cluster"):
        return settings.endpoints
    try:
        response = yield Call(MEMBER_LIST, {"linearizable": True})
    except WireError as error:
        raise CommandError(
            Exit.ERROR,
            f"failed to fetch endpoints from etcd cluster member list: {describe(error)}",
        ) from error
    return tuple(url for member in response.members for url in member.clientURLs)
