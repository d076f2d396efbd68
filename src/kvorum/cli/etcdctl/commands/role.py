"""`etcdctl role ...`."""

from collections.abc import Sequence

from kvorum.cli.etcdctl.display.roles import range_text
from kvorum.cli.etcdctl.session import Session, run
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.pflag import BOOL
from kvorum.golang.quote import to_bytes, to_text
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.ranges import EVERYTHING_AFTER, from_key_range, prefix_range

_KINDS = {
    "READ": Permission.READ,
    "WRITE": Permission.WRITE,
    "READWRITE": Permission.READWRITE,
}
_PREFIX = "apply to all keys with the prefix KEY"
_FROM_KEY = "apply to all keys greater than or equal to KEY"


@command("add", "ROLE", "Add a role without permissions")
def add(call: Context) -> None:
    name = _name(call, "add")

    async def body(session: Session) -> None:
        response = await session.client.auth.role_add(name, timeout_s=session.timeout_s)
        session.display.changed(f"Role {name} created", response)

    run(call, body)


@command("delete", "ROLE", "Delete a role and revoke it from all users")
def delete(call: Context) -> None:
    name = _name(call, "delete")

    async def body(session: Session) -> None:
        response = await session.client.auth.role_delete(name, timeout_s=session.timeout_s)
        session.display.changed(f"Role {name} deleted", response)

    run(call, body)


@command("get", "ROLE", "Show the permissions of a role")
def get(call: Context) -> None:
    name = _name(call, "get")

    async def body(session: Session) -> None:
        response = await session.client.auth.role_get(name, timeout_s=session.timeout_s)
        session.display.role_get(name, response)

    run(call, body)


@command("list", "", "List all roles")
def list_roles(call: Context) -> None:
    if call.args:
        raise bad_args("role list command requires no arguments")

    async def body(session: Session) -> None:
        session.display.role_list(await session.client.auth.role_list(timeout_s=session.timeout_s))

    run(call, body)


@command(
    "grant-permission",
    "ROLE read|write|readwrite KEY [RANGE_END]",
    "Grant a role permission on a key, or on the keys in [KEY, RANGE_END)",
)
@flag("prefix", BOOL, False, _PREFIX)
@flag("from-key", BOOL, False, _FROM_KEY)
def grant_permission(call: Context) -> None:
    if len(call.args) < 3:
        raise bad_args(
            "role grant command requires role name, permission type, and key [endkey] as its "
            "argument"
        )
    name, kind, *words = call.args
    permitted = _KINDS.get(kind.upper())
    if permitted is None:
        raise bad_args(f"invalid permission type: {kind}")
    key, range_end = _key_range(call, words)

    async def body(session: Session) -> None:
        response = await session.client.auth.role_grant_permission(
            name, permitted, key, range_end, timeout_s=session.timeout_s
        )
        session.display.changed(f"Role {name} updated", response)

    run(call, body)


@command(
    "revoke-permission",
    "ROLE KEY [RANGE_END]",
    "Revoke a permission from a role",
    "The range must be exactly the one that was granted.",
)
@flag("prefix", BOOL, False, _PREFIX)
@flag("from-key", BOOL, False, _FROM_KEY)
def revoke_permission(call: Context) -> None:
    if len(call.args) < 2:
        raise bad_args(
            "role revoke-permission command requires role name and key [endkey] as its argument"
        )
    name, *words = call.args
    key, range_end = _key_range(call, words)
    shown = range_text(to_bytes(words[0]), range_end)

    async def body(session: Session) -> None:
        response = await session.client.auth.role_revoke_permission(
            name, key, range_end, timeout_s=session.timeout_s
        )
        what = f"{'range' if range_end else 'key'} {to_text(shown)}"
        session.display.changed(f"Permission of {what} is revoked from role {name}", response)

    run(call, body)


def _name(call: Context, action: str) -> str:
    if len(call.args) != 1:
        raise bad_args(f"role {action} command requires role name as its argument")
    return call.args[0]


def _key_range(call: Context, words: Sequence[str]) -> tuple[bytes, bytes]:
    """Return the range for `KEY [RANGE_END]`, --prefix and --from-key.

    Unlike `key_range`, this has stock's error texts for roles, and ignores RANGE_END if KEY is
    empty.
    """
    key, prefix, from_key = to_bytes(words[0]), call.get_bool("prefix"), call.get_bool("from-key")
    if key and len(words) > 1 and (prefix or from_key):
        given = "prefix" if prefix else "from-key"
        raise bad_args(f"unexpected endkey argument with --{given} flag")
    if prefix and from_key:
        raise bad_args("--from-key and --prefix flags are mutually exclusive")
    if prefix:
        return prefix_range(key)
    if from_key:
        return from_key_range(key)
    if not key:
        return EVERYTHING_AFTER, b""  # a key cannot be empty, so this is the lowest one, "\0"
    return key, to_bytes(words[1]) if len(words) > 1 else b""
