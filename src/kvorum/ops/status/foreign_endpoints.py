"""Detects endpoints that belong to another cluster, even to one with the same ID."""

from contextlib import suppress

from kvorum.client import Client
from kvorum.errors import WireError
from kvorum.ops.status.member_reads import REQUEST_TIMEOUT_S, list_members
from kvorum.proto.rpc_pb2 import Member, MemberListResponse, StatusResponse


async def find_foreign_endpoints(
    client: Client,
    listed: MemberListResponse,
    leader_id: int,
    responses: dict[str, StatusResponse | str],
) -> tuple[str, ...]:
    """Find the endpoints that do not belong to the cluster of `listed`.

    Cluster IDs are not enough: a copied data directory and --force-new-cluster keep the ID.
    """
    cluster_id, messages = listed.header.cluster_id, []
    first_url: dict[int, str] = {}
    for url in dict.fromkeys(client.endpoints):
        status = responses[url]
        if isinstance(status, str):
            continue
        header = status.header
        if header.cluster_id != cluster_id:
            messages.append(f"{url} belongs to cluster {header.cluster_id:x}, not {cluster_id:x}")
            continue
        first = first_url.setdefault(header.member_id, url)
        # An endpoint that stops responding proves nothing; learners do not serve MemberList.
        with suppress(WireError):
            if first != url and await _are_copies(client, first, url):
                messages.append(
                    f"{url} and {first} are separate copies of member {header.member_id:x}"
                )
            elif status.leader not in {0, leader_id} and (
                all(status.leader != member.ID for member in listed.members)
                or listed.header.member_id not in await _members_at(client, url)
            ):
                messages.append(
                    f"{url} belongs to a separate cluster with the same id {cluster_id:x}"
                )
    return tuple(messages)


async def _are_copies(client: Client, first: str, second: str) -> bool:
    """Return whether two URLs that report the same member ID are different processes."""
    before, between, after = [
        await client.maintenance.status(url, timeout_s=REQUEST_TIMEOUT_S)
        for url in (first, second, first)
    ]
    member_id = before.header.member_id
    if not member_id == between.header.member_id == after.header.member_id:
        return False  # a load balancer
    # These never decrease within one process.
    if not (
        before.raftTerm <= between.raftTerm <= after.raftTerm
        and before.header.revision <= between.header.revision <= after.header.revision
    ):
        return True
    # Each copy has published its own name and client URLs.
    records = [(await _members_at(client, url)).get(member_id) for url in (first, second, first)]
    return records[1] not in (records[0], records[2])


async def _members_at(client: Client, url: str) -> dict[int, Member]:
    listed = await list_members(client, url)
    return {member.ID: member for member in listed.members}
