"""The base class of the formats that print whole responses: JSON and protobuf."""

from abc import abstractmethod
from typing import Any

from kvorum.cli.etcdctl.display.base import Display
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
    MemberAddResponse,
    MemberPromoteResponse,
    MemberRemoveResponse,
    MemberUpdateResponse,
    MoveLeaderResponse,
    PutResponse,
    RangeResponse,
    TxnResponse,
)


class ResponseDisplay(Display):
    """Prints responses unchanged. Subclasses handle those that Go's client transforms."""

    @abstractmethod
    def show(self, value: Any) -> None:
        """Write one message or value."""

    def get(self, response: RangeResponse, *, value_only: bool = False) -> None:
        self.show(response)

    def put(self, response: PutResponse) -> None:
        self.show(response)

    def delete(self, response: DeleteRangeResponse) -> None:
        self.show(response)

    def txn(self, response: TxnResponse) -> None:
        self.show(response)

    def alarm(self, response: AlarmResponse) -> None:
        self.show(response)

    def member_add(
        self, name: str, peer_urls: str, response: MemberAddResponse, *, as_learner: bool = False
    ) -> None:
        self.show(response)

    def member_remove(self, member_id: int, response: MemberRemoveResponse) -> None:
        self.show(response)

    def member_update(self, member_id: int, response: MemberUpdateResponse) -> None:
        self.show(response)

    def member_promote(self, member_id: int, response: MemberPromoteResponse) -> None:
        self.show(response)

    def move_leader(self, old_id: int, new_id: int, response: MoveLeaderResponse) -> None:
        self.show(response)

    def downgrade(self, action: str, response: DowngradeResponse) -> None:
        self.show(response)

    def changed(self, text: str, response: Changed) -> None:
        self.show(response)

    def auth_status(self, response: AuthStatusResponse) -> None:
        self.show(response)

    def user_get(self, name: str, response: AuthUserGetResponse) -> None:
        self.show(response)

    def user_list(self, response: AuthUserListResponse) -> None:
        self.show(response)

    def role_get(self, name: str, response: AuthRoleGetResponse) -> None:
        self.show(response)

    def role_list(self, response: AuthRoleListResponse) -> None:
        self.show(response)
