"""The client-facing Protocols of a member: all that `rpc` knows of it.

`server.api.member.MemberApi` implements them; `embed` connects the two.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from kvorum.errors import Code, StatusError, WireError
from kvorum.server.interfaces.proposal import Proposal
from kvorum.server.scheduling.long_reads import LongRead
lazy from kvorum.auth import AuthStore
lazy from kvorum.proto.fast_requests import FastGet, FastPut, FastTxn
lazy from kvorum.proto.raft_auth_pb2 import (
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
    InternalAuthenticateRequest,
)
lazy from kvorum.proto.rpc_pb2 import (
    AlarmRequest,
    CompactionRequest,
    DeleteRangeRequest,
    DowngradeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
    WatchRequest,
)
lazy from kvorum.server.interfaces.metrics import Values

Response = bytes | Proposal | asyncio.Future[bytes]
"""An encoded response, or an awaitable of one that may raise a `kvorum.errors.WireError`."""
ReadResponse = bytes | LongRead | asyncio.Future[bytes | LongRead]
"""An encoded response, an awaitable of one, or a `LongRead` that the caller must start."""


class KvServer(Protocol):
    """The KV service. `raw` is the encoded form of `request`."""

    def range(self, request: RangeRequest | FastGet, raw: bytes = b"") -> ReadResponse: ...
    def range_stream(self, request: RangeRequest) -> AsyncIterator[bytes]:
        """Yield encoded RangeResponses whose concatenation is the response of `range`.

        Raises:
            WireError: the range cannot be read or streamed; raised at any chunk.
        """
        ...

    def put(self, request: PutRequest | FastPut, raw: bytes) -> Response: ...
    def delete_range(self, request: DeleteRangeRequest, raw: bytes) -> Response: ...
    def txn(self, request: TxnRequest | FastTxn, raw: bytes) -> Response | ReadResponse: ...
    def compact(self, request: CompactionRequest, raw: bytes) -> Response: ...


class LeaseServer(Protocol):
    """The Lease service."""

    def lease_grant(self, request: LeaseGrantRequest) -> Response: ...
    def lease_revoke(self, request: LeaseRevokeRequest, raw: bytes) -> Response: ...
    def has_lease_leader(self) -> bool:
        """Return whether renewals have a leader, as they may even while the disk is stalled."""
        ...

    def lease_renew(self, lease_id: int) -> int | Awaitable[int]:
        """Renew a lease, locally on the leader and by forwarding on a follower.

        A leader restarts the TTL in this call. An awaitable does nothing until it is awaited.

        Returns:
            The granted TTL in seconds, or 0 if the lease does not exist.
        """
        ...

    async def lease_time_to_live(self, lease_id: int, *, with_keys: bool) -> LeaseTtl: ...
    async def lease_ids(self) -> list[int]: ...


@dataclass(frozen=True, slots=True)
class LeaseTtl:
    """A lease's TTL. An unknown lease has `remaining_s` -1 and `granted_s` 0."""

    granted_s: int
    remaining_s: int
    keys: Sequence[bytes] = ()


class AuthServer(Protocol):
    """The Auth service."""

    def header(self) -> bytes: ...
    async def read_auth(self) -> AuthStore:
        """Return the auth store, after a linearizable read barrier."""
        ...

    async def authenticate(self, request: InternalAuthenticateRequest) -> bytes: ...

    def change_auth(self, field: str, request: Any) -> Response:
        """Propose a user or role change. `field` is its name in InternalRaftRequest."""
        ...

    async def user_add(self, request: AuthUserAddRequest) -> bytes: ...
    async def user_change_password(self, request: AuthUserChangePasswordRequest) -> bytes: ...


class Caller(NamedTuple):
    """The identity that a token or client certificate proves."""

    user: bytes
    """Empty if anonymous."""
    revision: int | None = None
    """The auth revision in a JWT; None means the current one."""
    is_known: bool = True
    """False if the token is invalid or expired."""
    has_certificate: bool = False
    """As in stock, a certificate is a login even without a common name: that of no known user."""


def reopen_error(reason: str = "authentication was enabled") -> StatusError:
    """Return the end of a stream whose client must log in again. Clients retry on its code."""
    return StatusError(Code.UNAVAILABLE, f"etcdserver: {reason}; reopen the stream")


class AuthGate(Protocol):
    """The authorization gate of one caller. `path` names an RPC: `/etcdserverpb.KV/Put`."""

    def guarded(self, path: str, method: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a unary method so that it runs only for requests that are admitted."""
        ...

    def admits(self, path: str, request: Any) -> bool:
        """Return True if the request is permitted, and False if `admit` has to decide.

        Raises:
            WireError: it is denied.
        """
        ...

    async def admit(self, path: str, request: Any) -> None:
        """Decide after applying all committed entries. Raises a WireError if denied."""
        ...


class GatedApi(Protocol):
    """An API object, which acts for one caller."""

    @property
    def access(self) -> AuthGate: ...


class AuthState(Protocol):
    """The part of the auth store that every RPC reads."""

    enabled: bool
    """Whether authentication is enabled."""


class CallerResolver[ApiT](Protocol):
    """Authenticates callers and creates their API objects."""

    @property
    def users(self) -> AuthState: ...

    def caller(self, token: bytes | None, common_name: bytes | None) -> Caller:
        """Identify the caller by token, or else by certificate common name. Renews the token."""
        ...

    def is_to_come(self, token: bytes | None) -> bool:
        """Return whether the token may come from a login that is not applied here yet."""
        ...

    def api(self, caller: Callable[[], Caller], token: bytes | None = None) -> ApiT:
        """Return the API for one caller. `caller` resolves `token`, again for every check."""
        ...

    async def wait_linearizable(self) -> None: ...


class WatchSink(Protocol):
    """The receiver of a watch stream's responses."""

    def send(self, message: bytes) -> bool:
        """Send an encoded WatchResponse. False is backpressure: wait for `writable`."""
        ...

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        """Send a large one. Each part consists of whole fields."""
        ...

    def fail(self, error: WireError) -> None:
        """End the whole stream with `error`."""
        ...


class WatchHandle(Protocol):
    """One watch stream, which receives the client's requests."""

    def handle(self, request: WatchRequest) -> None: ...
    def writable(self) -> None: ...
    def close(self) -> None: ...


class WatchServer(Protocol):
    """The Watch service."""

    def new_watch_stream(self, sink: WatchSink) -> WatchHandle: ...


class SnapshotReading(Protocol):
    """A database snapshot in stock etcd's format, read in chunks."""

    size_bytes: int
    digest: bytes
    """SHA-256 of the snapshot, valid after the last chunk."""

    async def read(self) -> bytes:
        """Return the next chunk, or b"" at the end."""
        ...

    async def close(self) -> None: ...


class SnapshotServer(Protocol):
    """The Snapshot RPC."""

    async def snapshot(self) -> SnapshotReading:
        """Open a snapshot that includes all acknowledged writes. The caller closes it."""
        ...

    def snapshot_version(self) -> str:
        """Return the storage version, or "" if the emulated version does not report it."""
        ...


class MaintenanceServer(Protocol):
    """Maintenance of one member's database."""

    def header(self) -> bytes: ...
    async def defragment(self) -> None:
        """Defragment the database online: requests are still served."""
        ...

    async def hash_database(self) -> int:
        """Hash all buckets, except rows that may differ between consistent members."""
        ...


class ServingStatusSource(Protocol):
    """The serving status that gRPC health checks report."""

    def is_serving(self) -> bool: ...
    def on_serving_changed(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Register a callback for status changes. Returns a function that unregisters it."""
        ...


class StatusSource(Protocol):
    """Status of the member and its cluster."""

    def header(self) -> bytes:
        """Return the encoded field 1 (ResponseHeader) of a response at the current revision."""
        ...

    def header_without_revision(self) -> bytes: ...
    def has_leader(self) -> bool: ...
    def status(self) -> dict[str, Any]:
        """Return the fields of StatusResponse, without the header."""
        ...

    def alarm(self, request: AlarmRequest, raw: bytes) -> Response: ...
    def members(self) -> list[dict[str, Any]]:
        """Return the fields of `etcdserverpb.Member` for each member, ordered by ID."""
        ...

    async def wait_linearizable(self) -> None:
        """Wait until everything committed before the call is applied here."""
        ...

    async def hash_kv(self, revision: int) -> tuple[int, int, int]:
        """Return the KV hash at `revision` (0: current), compact revision and hash revision.

        The hash revision is 0 if the emulated version does not report it.
        """
        ...

    def versions(self) -> dict[str, str]:
        """Return the body of `GET /version`."""
        ...

    @property
    def cluster_id(self) -> int: ...


class ClusterServer(Protocol):
    """The Cluster service, with stock etcd's checks and error texts."""

    def header_without_revision(self) -> bytes: ...
    def members(self) -> list[dict[str, Any]]: ...
    async def wait_linearizable(self) -> None: ...
    async def member_add(self, peer_urls: Sequence[str], *, is_learner: bool) -> dict[str, Any]:
        """Add a member and return its fields, in the form of `members`."""
        ...

    async def member_remove(self, member_id: int) -> None: ...
    async def member_update(self, member_id: int, peer_urls: Sequence[str]) -> None: ...
    async def member_promote(self, member_id: int) -> None: ...


class LeadershipServer(Protocol):
    """Leadership transfer and downgrade."""

    def is_learner(self) -> bool: ...

    async def move_leader(self, target_id: int) -> None:
        """Transfer leadership. This member must be the leader."""
        ...

    async def downgrade(self, request: DowngradeRequest) -> str:
        """Validate, enable or cancel a downgrade. Returns the cluster version."""
        ...


class HealthSource(Protocol):
    """The sources of health checks and metrics."""

    def has_leader(self) -> bool: ...
    def is_learner(self) -> bool: ...
    def active_alarms(self) -> list[str]:
        """Return the distinct names of the active alarms, such as `NOSPACE`."""
        ...

    async def check_read(self, *, linearizable: bool) -> None:
        """Perform a read as a client would.

        Raises:
            WireError: the read failed.
        """
        ...

    def versions(self) -> dict[str, str]: ...
    def metrics(self) -> Values:
        """Return the values of `metrics.families.MEMBER_FAMILIES`."""
        ...

    def raft_status(self) -> dict[str, Any]:
        """Return the Raft status for `/debug/vars`."""
        ...
