"""etcdserverpb.Cluster: the member list and membership changes.

Source: etcd server (api/v3rpc/member.go): responses hold the members after the change, and a header
without a revision.
"""

from typing import Any

from kvorum.proto.rpc_pb2 import (
    Member,
    MemberAddRequest,
    MemberAddResponse,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberPromoteResponse,
    MemberRemoveRequest,
    MemberRemoveResponse,
    MemberUpdateRequest,
    MemberUpdateResponse,
)
from kvorum.rpc.grpc.routing import UnaryMethods
from kvorum.server.interfaces.clients import ClusterServer


def methods(server: ClusterServer) -> UnaryMethods:
    def respond(kind: Any, **more: Any) -> bytes:
        members = [Member(**member) for member in server.members()]
        body: bytes = kind(members=members, **more).SerializeToString()
        return server.header_without_revision() + body

    async def member_list(request: MemberListRequest, _raw_request: bytes) -> bytes:
        if request.linearizable:
            await server.wait_linearizable()
        return respond(MemberListResponse)

    async def member_add(request: MemberAddRequest, _raw_request: bytes) -> bytes:
        added = await server.member_add(request.peerURLs, is_learner=request.isLearner)
        return respond(MemberAddResponse, member=Member(**added))

    async def member_remove(request: MemberRemoveRequest, _raw_request: bytes) -> bytes:
        await server.member_remove(request.ID)
        return respond(MemberRemoveResponse)

    async def member_update(request: MemberUpdateRequest, _raw_request: bytes) -> bytes:
        await server.member_update(request.ID, request.peerURLs)
        return respond(MemberUpdateResponse)

    async def member_promote(request: MemberPromoteRequest, _raw_request: bytes) -> bytes:
        await server.member_promote(request.ID)
        return respond(MemberPromoteResponse)

    return {
        "/etcdserverpb.Cluster/MemberAdd": (MemberAddRequest, member_add),
        "/etcdserverpb.Cluster/MemberList": (MemberListRequest, member_list),
        "/etcdserverpb.Cluster/MemberPromote": (MemberPromoteRequest, member_promote),
        "/etcdserverpb.Cluster/MemberRemove": (MemberRemoveRequest, member_remove),
        "/etcdserverpb.Cluster/MemberUpdate": (MemberUpdateRequest, member_update),
    }
