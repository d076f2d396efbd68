"""The RPCs that the client calls: path, request type and response type.

Generated stubs are not used. They would register the messages in the default descriptor pool, and
could not share one implementation of retries and failover.

Source: docs/facts/client.md, "Methods".
"""

from typing import Any

from google.protobuf.message import DecodeError, Message

from kvorum.errors import Code, StatusError
from kvorum.proto import insight_pb2 as insight
from kvorum.proto import rpc_pb2 as rpc


class Method[RequestT: Message, ResponseT: Message]:
    """An RPC. It is safe to retry if it changes nothing (`is_read`), or `is_repeatable`."""

    __slots__ = ("is_read", "is_repeatable", "path", "request", "response")

    def __init__(  # not a dataclass, which takes longer to create than this module to import
        self,
        path: str,
        request: type[RequestT],
        response: type[ResponseT],
        *,
        is_read: bool = False,
        is_repeatable: bool = False,
    ) -> None:
        self.path, self.request, self.response = path, request, response
        self.is_read, self.is_repeatable = is_read, is_repeatable


RANGE = Method("/etcdserverpb.KV/Range", rpc.RangeRequest, rpc.RangeResponse, is_read=True)
RANGE_STREAM = Method(
    "/etcdserverpb.KV/RangeStream", rpc.RangeRequest, rpc.RangeStreamResponse, is_read=True
)
PUT = Method("/etcdserverpb.KV/Put", rpc.PutRequest, rpc.PutResponse)
DELETE_RANGE = Method(
    "/etcdserverpb.KV/DeleteRange", rpc.DeleteRangeRequest, rpc.DeleteRangeResponse
)
TXN = Method("/etcdserverpb.KV/Txn", rpc.TxnRequest, rpc.TxnResponse)
TXN_READ = Method("/etcdserverpb.KV/Txn", rpc.TxnRequest, rpc.TxnResponse, is_read=True)
COMPACT = Method("/etcdserverpb.KV/Compact", rpc.CompactionRequest, rpc.CompactionResponse)

WATCH = Method("/etcdserverpb.Watch/Watch", rpc.WatchRequest, rpc.WatchResponse)

LEASE_GRANT = Method(
    "/etcdserverpb.Lease/LeaseGrant", rpc.LeaseGrantRequest, rpc.LeaseGrantResponse
)
LEASE_GRANT_ANY = Method(
    LEASE_GRANT.path, rpc.LeaseGrantRequest, rpc.LeaseGrantResponse, is_repeatable=True
)
"""The member chooses the ID. The lease of a lost response has no keys, and expires."""
LEASE_REVOKE = Method(
    "/etcdserverpb.Lease/LeaseRevoke",
    rpc.LeaseRevokeRequest,
    rpc.LeaseRevokeResponse,
    is_repeatable=True,
)
LEASE_KEEP_ALIVE = Method(
    "/etcdserverpb.Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest, rpc.LeaseKeepAliveResponse
)
LEASE_TIME_TO_LIVE = Method(
    "/etcdserverpb.Lease/LeaseTimeToLive",
    rpc.LeaseTimeToLiveRequest,
    rpc.LeaseTimeToLiveResponse,
    is_read=True,
)
LEASE_LEASES = Method(
    "/etcdserverpb.Lease/LeaseLeases", rpc.LeaseLeasesRequest, rpc.LeaseLeasesResponse, is_read=True
)

MEMBER_LIST = Method(
    "/etcdserverpb.Cluster/MemberList", rpc.MemberListRequest, rpc.MemberListResponse, is_read=True
)
MEMBER_ADD = Method("/etcdserverpb.Cluster/MemberAdd", rpc.MemberAddRequest, rpc.MemberAddResponse)
MEMBER_REMOVE = Method(
    "/etcdserverpb.Cluster/MemberRemove", rpc.MemberRemoveRequest, rpc.MemberRemoveResponse
)
MEMBER_UPDATE = Method(
    "/etcdserverpb.Cluster/MemberUpdate", rpc.MemberUpdateRequest, rpc.MemberUpdateResponse
)
MEMBER_PROMOTE = Method(
    "/etcdserverpb.Cluster/MemberPromote", rpc.MemberPromoteRequest, rpc.MemberPromoteResponse
)

DEFRAGMENT = Method(
    "/etcdserverpb.Maintenance/Defragment", rpc.DefragmentRequest, rpc.DefragmentResponse
)
MOVE_LEADER = Method(
    "/etcdserverpb.Maintenance/MoveLeader", rpc.MoveLeaderRequest, rpc.MoveLeaderResponse
)
DOWNGRADE = Method(
    "/etcdserverpb.Maintenance/Downgrade", rpc.DowngradeRequest, rpc.DowngradeResponse
)
ALARM = Method("/etcdserverpb.Maintenance/Alarm", rpc.AlarmRequest, rpc.AlarmResponse)
ALARM_GET = Method(
    "/etcdserverpb.Maintenance/Alarm", rpc.AlarmRequest, rpc.AlarmResponse, is_read=True
)
STATUS = Method(
    "/etcdserverpb.Maintenance/Status", rpc.StatusRequest, rpc.StatusResponse, is_read=True
)
HASH_KV = Method(
    "/etcdserverpb.Maintenance/HashKV", rpc.HashKVRequest, rpc.HashKVResponse, is_read=True
)
SNAPSHOT = Method(
    "/etcdserverpb.Maintenance/Snapshot", rpc.SnapshotRequest, rpc.SnapshotResponse, is_read=True
)

BUSIEST = Method("/kvorum.Insight/Busiest", insight.BusiestRequest, insight.BusiestResponse)

AUTHENTICATE = Method(
    "/etcdserverpb.Auth/Authenticate",
    rpc.AuthenticateRequest,
    rpc.AuthenticateResponse,
    is_read=True,
)
AUTH_ENABLE = Method("/etcdserverpb.Auth/AuthEnable", rpc.AuthEnableRequest, rpc.AuthEnableResponse)
AUTH_DISABLE = Method(
    "/etcdserverpb.Auth/AuthDisable", rpc.AuthDisableRequest, rpc.AuthDisableResponse
)
AUTH_STATUS = Method(
    "/etcdserverpb.Auth/AuthStatus", rpc.AuthStatusRequest, rpc.AuthStatusResponse, is_read=True
)
USER_ADD = Method("/etcdserverpb.Auth/UserAdd", rpc.AuthUserAddRequest, rpc.AuthUserAddResponse)
USER_DELETE = Method(
    "/etcdserverpb.Auth/UserDelete", rpc.AuthUserDeleteRequest, rpc.AuthUserDeleteResponse
)
USER_GET = Method(
    "/etcdserverpb.Auth/UserGet", rpc.AuthUserGetRequest, rpc.AuthUserGetResponse, is_read=True
)
USER_LIST = Method(
    "/etcdserverpb.Auth/UserList", rpc.AuthUserListRequest, rpc.AuthUserListResponse, is_read=True
)
USER_CHANGE_PASSWORD = Method(
    "/etcdserverpb.Auth/UserChangePassword",
    rpc.AuthUserChangePasswordRequest,
    rpc.AuthUserChangePasswordResponse,
)
USER_GRANT_ROLE = Method(
    "/etcdserverpb.Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest, rpc.AuthUserGrantRoleResponse
)
USER_REVOKE_ROLE = Method(
    "/etcdserverpb.Auth/UserRevokeRole",
    rpc.AuthUserRevokeRoleRequest,
    rpc.AuthUserRevokeRoleResponse,
)
ROLE_ADD = Method("/etcdserverpb.Auth/RoleAdd", rpc.AuthRoleAddRequest, rpc.AuthRoleAddResponse)
ROLE_DELETE = Method(
    "/etcdserverpb.Auth/RoleDelete", rpc.AuthRoleDeleteRequest, rpc.AuthRoleDeleteResponse
)
ROLE_GET = Method(
    "/etcdserverpb.Auth/RoleGet", rpc.AuthRoleGetRequest, rpc.AuthRoleGetResponse, is_read=True
)
ROLE_LIST = Method(
    "/etcdserverpb.Auth/RoleList", rpc.AuthRoleListRequest, rpc.AuthRoleListResponse, is_read=True
)
ROLE_GRANT_PERMISSION = Method(
    "/etcdserverpb.Auth/RoleGrantPermission",
    rpc.AuthRoleGrantPermissionRequest,
    rpc.AuthRoleGrantPermissionResponse,
)
ROLE_REVOKE_PERMISSION = Method(
    "/etcdserverpb.Auth/RoleRevokePermission",
    rpc.AuthRoleRevokePermissionRequest,
    rpc.AuthRoleRevokePermissionResponse,
)


_REPLICATED = ("/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Auth/", ALARM.path)


def needs_leader(method: Method[Any, Any], request: Any) -> bool:
    """Return whether a member without a leader could only keep this request waiting.

    Changes of the membership do not count: such a member rejects them with a more useful error.
    """
    if method is RANGE:
        return not request.serializable
    if method is TXN_READ:
        return not all(op.request_range.serializable for op in (*request.success, *request.failure))
    if method.is_read:  # the others are rare, and are repeated on another member if they wait
        return method is AUTHENTICATE or method is LEASE_TIME_TO_LIVE
    return method.path.startswith(_REPLICATED)


def decode[RequestT: Message, ResponseT: Message](
    method: Method[RequestT, ResponseT], message: bytes
) -> ResponseT:
    """Parse a response.

    Raises:
        StatusError: It is malformed. The text is grpc-go's.
    """
    try:
        return method.response.FromString(message)
    except DecodeError as error:
        text = f"grpc: failed to unmarshal the received message: {error}"
        raise StatusError(Code.INTERNAL, text) from None
