"""Detects changes of members, users and roles. They have no revision, so no segment has them."""

from dataclasses import dataclass

from kvorum.client import Client
from kvorum.errors import Code, WireError, status_of
from kvorum.ops.backup.full.endpoints import fetch_own_cluster
from kvorum.ops.verify.inventory import AUTH_STATUS_SINCE, has_auth_status
from kvorum.proto.versions import parse_version


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """A fingerprint of a cluster's voting members, users and roles."""

    has_status: bool
    """It is from AuthStatus. Otherwise it has only the names, no passwords or permissions."""
    auth: object
    voters: list[tuple[str, ...]]
    """The name and the peer URLs of each."""


async def read_first_fingerprint(
    client: Client, member: Client, member_version: str
) -> Fingerprint:
    """Read a member's state by the best method that the cluster allows. Raises KvorumError."""
    version = parse_version(member_version).cluster
    has_status = version >= AUTH_STATUS_SINCE
    if version == AUTH_STATUS_SINCE:  # stock proposes AuthStatus, which a 3.4 peer cannot apply
        has_status = has_auth_status(await fetch_own_cluster(client))
    return await read_fingerprint(member, has_status)


async def read_fingerprint(client: Client, has_status: bool) -> Fingerprint:
    """Read the state by the method of an earlier one, to compare the two. Raises WireError."""
    members = (await client.cluster.member_list()).members
    voters = sorted((one.name, *one.peerURLs) for one in members if not one.isLearner)
    if has_status:
        try:
            status = await client.auth.status()
            return Fingerprint(True, (status.enabled, status.authRevision), voters)
        except WireError as error:
            if status_of(error) != Code.UNIMPLEMENTED:  # as after a downgrade
                raise
    users, roles = await client.auth.user_list(), await client.auth.role_list()
    return Fingerprint(has_status=False, auth=(list(users.users), list(roles.roles)), voters=voters)
