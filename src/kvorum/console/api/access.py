"""What the console's user may do with a key or a prefix, so that the page offers no more."""

from kvorum.console.api.call import Call, Documents
from kvorum.errors import WireError
from kvorum.ops.keys.browse import intersect
from kvorum.ops.keys.pager import Range
from kvorum.ops.status.connection_errors import is_denied
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.ranges import prefix_range


async def access(call: Call) -> Documents:
    """Report whether the user may read, and write, `key` or else all keys under `prefix`."""
    keys = (call.key("key"), b"") if call.text("key") else prefix_range(call.key("prefix"))
    permissions = await _permissions(call)
    yield {
        "can_read": permissions is None or _covers(permissions, keys, Permission.READ),
        "can_write": permissions is None or _covers(permissions, keys, Permission.WRITE),
    }


async def _permissions(call: Call) -> list[Permission] | None:
    """Return the user's permissions, or None if nothing limits the user."""
    auth, user = call.client.auth, call.console.user
    try:
        if user:
            await auth.role_list()  # it needs the root role, unless authentication is off
    except WireError as error:
        if not is_denied(error):
            raise
        roles = [await auth.role_get(name) for name in (await auth.user_get(user)).roles]
        return [permission for role in roles for permission in role.perm]
    return None


def _covers(permissions: list[Permission], keys: Range, kind: int) -> bool:
    """Return whether the permissions of this `kind` (READ or WRITE) include all of `keys`."""
    kinds = kind, Permission.READWRITE
    granted = [(one.key, one.range_end) for one in permissions if one.permType in kinds]
    return intersect(granted, keys) == intersect([keys], keys)


READS = {"access": access}
