"""The replicated state that has no revision: a member's leases, users and roles."""

import asyncio
import zlib
from contextlib import suppress
from typing import Any, Final

from kvorum.client import Client
from kvorum.client.calls import methods
from kvorum.errors import RoleNotFoundError, UserNotFoundError
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.member_reads import read_revision
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.versions import Version, parse_version

AUTH_STATUS_SINCE: Final = Version(3, 5)
LEASE_LIST_SINCE: Final = Version(3, 3)
READ_S_MAX: Final = 30.0
PARALLEL_READS: Final = 64
"""Reading a user or role is a Raft proposal; parallel ones share an fsync."""
AUTH_REVISION: Final = "auth revision"
LEASE: Final = "lease"

Inventory = dict[tuple[str, str], int]
"""A hash by kind and name. The auth revision, which also covers passwords, has no name."""


def has_auth_status(view: ClusterView) -> bool:
    """Return whether every member can apply an AuthStatus entry. One before 3.5 would panic."""
    return all(
        member.status is not None
        and parse_version(member.status.version).cluster >= AUTH_STATUS_SINCE
        and not member.status.downgradeInfo.targetVersion.startswith("3.4")
        for member in view.members
    )


async def read_inventory(client: Client, view: ClusterView, member: MemberView) -> Inventory:
    """Read a voter's inventory, which includes every change that was acknowledged before.

    It has the auth revision only if that held throughout. Raises WireError.
    """
    inventory: Inventory = {}
    turns = asyncio.Semaphore(PARALLEL_READS)

    async def call(method: methods.Method[Any, Any], request: object) -> Any:
        async with turns:
            unary = client.transport.unary
            return await unary(method, request, timeout_s=READ_S_MAX, endpoint=member.endpoint)

    async def auth_revision() -> int:
        if not has_auth_status(view):
            return 0
        return int((await call(methods.AUTH_STATUS, rpc.AuthStatusRequest())).authRevision)

    async def add(kind: str, name: str, method: methods.Method[Any, Any], request: object) -> None:
        with suppress(UserNotFoundError, RoleNotFoundError):  # deleted since it was listed
            response = await call(method, request)
            response.ClearField("header")
            inventory[kind, name] = zlib.crc32(response.SerializeToString())

    before = await auth_revision()
    users = (await call(methods.USER_LIST, rpc.AuthUserListRequest())).users
    roles = (await call(methods.ROLE_LIST, rpc.AuthRoleListRequest())).roles
    await asyncio.gather(
        *(add("user", name, methods.USER_GET, rpc.AuthUserGetRequest(name=name)) for name in users),
        *(
            add("role", name, methods.ROLE_GET, rpc.AuthRoleGetRequest(role=name))
            for name in roles
            if name != "root"  # versions report its implicit permission differently
        ),
    )
    if before and before == await auth_revision():
        inventory[AUTH_REVISION, ""] = before
    if view.oldest_version >= LEASE_LIST_SINCE:
        await read_revision(client, member.endpoint, READ_S_MAX)  # the list is not linearizable
        leases = (await call(methods.LEASE_LEASES, rpc.LeaseLeasesRequest())).leases
        inventory |= {(LEASE, f"{lease.ID:016x}"): 1 for lease in leases}
    return inventory
