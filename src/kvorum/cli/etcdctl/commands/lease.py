"""`etcdctl lease ...`."""

from collections.abc import Iterator
from contextlib import contextmanager

from kvorum.cli.etcdctl.session import Body, Session, run
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit, bad_args
from kvorum.cli.shared.pflag import BOOL
from kvorum.cli.shared.stdio import write_text
from kvorum.client import describe
from kvorum.errors import WireError
from kvorum.golang.values import GoParseError, parse_int


@command("grant", "TTL", "Grant a lease with a TTL in seconds")
def grant(call: Context) -> None:
    if len(call.args) != 1:
        raise bad_args("lease grant command needs TTL argument")
    try:
        ttl_s = parse_int(call.args[0], base=10)
    except GoParseError as error:
        raise bad_args(f"bad TTL ({error})") from None

    async def body(session: Session) -> None:
        try:
            response = await session.client.leases.grant(ttl_s, timeout_s=session.timeout_s)
        except WireError as error:
            raise CommandError(Exit.ERROR, f"failed to grant lease ({describe(error)})") from error
        session.display.grant(response)

    run(call, body)


@command("revoke", "ID", "Revoke a lease and delete its keys")
def revoke(call: Context) -> None:
    if len(call.args) != 1:
        raise bad_args("lease revoke command needs 1 argument")
    lease_id = _lease_id(call)

    async def body(session: Session) -> None:
        try:
            response = await session.client.leases.revoke(lease_id, timeout_s=session.timeout_s)
        except WireError as error:
            raise CommandError(Exit.ERROR, f"failed to revoke lease ({describe(error)})") from error
        session.display.revoke(lease_id, response)

    run(call, body)


@command("timetolive", "ID", "Show the remaining TTL of a lease")
@flag("keys", BOOL, False, "also list the keys attached to the lease")
def time_to_live(call: Context) -> None:
    if len(call.args) != 1:
        raise bad_args("lease timetolive command needs lease ID as argument")
    lease_id = _lease_id(call)

    async def body(session: Session) -> None:
        with_keys = call.get_bool("keys")
        with _connected():
            response = await session.client.leases.time_to_live(
                lease_id, keys=with_keys, timeout_s=None
            )
        session.display.time_to_live(response, with_keys=with_keys)

    run(call, body)


@command("list", "", "List all leases")
def list_leases(call: Context) -> None:
    async def body(session: Session) -> None:
        with _connected():
            response = await session.client.leases.list(timeout_s=None)
        session.display.leases(response)

    run(call, body)


@command("keep-alive", "ID", "Renew a lease until it is lost or etcdctl exits")
@flag("once", BOOL, False, "renew the lease once and exit")
def keep_alive(call: Context) -> None:
    if len(call.args) != 1:
        raise bad_args("lease keep-alive command needs lease ID as argument")
    lease_id = _lease_id(call)
    run(call, _keep_alive_once(lease_id) if call.get_bool("once") else _keep_alive(lease_id))


def _keep_alive_once(lease_id: int) -> Body:
    async def body(session: Session) -> None:
        with _connected():
            response = await session.client.leases.keep_alive_once(lease_id, timeout_s=None)
        session.display.keep_alive(response)

    return body


def _keep_alive(lease_id: int) -> Body:
    async def body(session: Session) -> None:
        async with session.client.leases.keep_alive(lease_id) as kept:
            try:
                async for response in kept:
                    session.display.keep_alive(response)
            except WireError:
                # Stock prints this for every error.
                write_text(f"lease {lease_id:016x} expired or revoked.\n")

    return body


@contextmanager
def _connected() -> Iterator[None]:
    """Map errors to BAD_CONNECTION, as stock does for the commands without a timeout."""
    try:
        yield
    except WireError as error:
        raise CommandError(Exit.BAD_CONNECTION, describe(error)) from error


def _lease_id(call: Context) -> int:
    try:
        return parse_int(call.args[0], base=16)
    except GoParseError as error:
        raise bad_args(f"bad lease ID arg ({error}), expecting ID in Hex") from None
