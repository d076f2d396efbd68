"""The base class of the output formats. A method that is not overridden is unsupported."""

from collections.abc import Sequence
lazy from typing import NoReturn

from kvorum.cli.shared.exits import CommandError, Exit
lazy from kvorum.cli.etcdctl.display.changed import Changed
lazy from kvorum.proto.rpc_pb2 import (
    AlarmResponse,
    AuthRoleGetResponse,
    AuthRoleListResponse,
    AuthStatusResponse,
    AuthUserGetResponse,
    AuthUserListResponse,
    DeleteRangeResponse,
    DowngradeResponse,
    HashKVResponse,
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    MemberAddResponse,
    MemberListResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    MemberUpdateResponse,
    MoveLeaderResponse,
    PutResponse,
    RangeResponse,
    StatusResponse,
    TxnResponse,
    WatchResponse,
)


class EndpointHealth:
    """The result of a health check. `took` is a duration in Go's format."""

    def __init__(self, *, endpoint: str, healthy: bool, took: str = "", error: str = "") -> None:
        self.endpoint, self.healthy, self.took, self.error = endpoint, healthy, took, error


class EndpointStatus:
    """The status of one endpoint."""

    def __init__(self, endpoint: str, response: StatusResponse) -> None:
        self.endpoint, self.response = endpoint, response


class EndpointHash:
    """The KV hash of one endpoint."""

    def __init__(self, endpoint: str, response: HashKVResponse) -> None:
        self.endpoint, self.response = endpoint, response


class Display:
    """Prints command results to standard output in one format."""

    name = ""
    hex_ids = False
    """Whether to print IDs in hex: `--hex` is set and the member is 3.6 or later."""
    version = ""
    """The member's version, where the output depends on it and the response lacks it."""

    def _unsupported(self) -> NoReturn:
        raise CommandError(Exit.BAD_FEATURE, f"{self.name} not supported as output format")

    def get(self, response: RangeResponse, *, value_only: bool = False) -> None:
        self._unsupported()

    def put(self, response: PutResponse) -> None:
        self._unsupported()

    def delete(self, response: DeleteRangeResponse) -> None:
        self._unsupported()

    def txn(self, response: TxnResponse) -> None:
        self._unsupported()

    def watch(self, response: WatchResponse, *, refused: bool = False) -> None:
        """Print a watch response. `refused` means that the watch was never created."""
        self._unsupported()

    def grant(self, response: LeaseGrantResponse) -> None:
        self._unsupported()

    def revoke(self, lease_id: int, response: LeaseRevokeResponse) -> None:
        self._unsupported()

    def time_to_live(self, response: LeaseTimeToLiveResponse, *, with_keys: bool) -> None:
        self._unsupported()

    def keep_alive(self, response: LeaseKeepAliveResponse) -> None:
        self._unsupported()

    def leases(self, response: LeaseLeasesResponse) -> None:
        self._unsupported()

    def alarm(self, response: AlarmResponse) -> None:
        self._unsupported()

    def member_list(self, response: MemberListResponse) -> None:
        self._unsupported()

    def member_add(
        self, name: str, peer_urls: str, response: MemberAddResponse, *, as_learner: bool = False
    ) -> None:
        """`peer_urls` are comma-separated, as given. `as_learner` mentions that it is a learner."""
        self._unsupported()

    def member_remove(self, member_id: int, response: MemberRemoveResponse) -> None:
        self._unsupported()

    def member_update(self, member_id: int, response: MemberUpdateResponse) -> None:
        self._unsupported()

    def member_promote(self, member_id: int, response: MemberPromoteResponse) -> None:
        self._unsupported()

    def move_leader(self, old_id: int, new_id: int, response: MoveLeaderResponse) -> None:
        self._unsupported()

    def downgrade(self, action: str, response: DowngradeResponse) -> None:
        """Print the result of `etcdctl downgrade ACTION`."""
        self._unsupported()

    def endpoint_health(self, healths: Sequence[EndpointHealth]) -> None:
        self._unsupported()

    def endpoint_status(self, statuses: Sequence[EndpointStatus]) -> None:
        self._unsupported()

    def endpoint_hash_kv(self, hashes: Sequence[EndpointHash]) -> None:
        self._unsupported()

    def changed(self, text: str, response: Changed) -> None:
        """Confirm a change of users or roles. `text` is the message for the simple format."""
        self._unsupported()

    def auth_status(self, response: AuthStatusResponse) -> None:
        self._unsupported()

    def user_get(self, name: str, response: AuthUserGetResponse) -> None:
        self._unsupported()

    def user_list(self, response: AuthUserListResponse) -> None:
        self._unsupported()

    def role_get(self, name: str, response: AuthRoleGetResponse) -> None:
        self._unsupported()

    def role_list(self, response: AuthRoleListResponse) -> None:
        self._unsupported()
