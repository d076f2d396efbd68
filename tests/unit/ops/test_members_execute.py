"""A member counts as removed when the cluster says so, not when one member has not heard of it."""

from types import SimpleNamespace
from typing import Any, cast

from kvorum.client import Client
from kvorum.errors import MemberNotFoundError, UnavailableError
from kvorum.ops.members.execute import remove_member
from kvorum.proto.rpc_pb2 import Member, MemberListResponse


class Answers:
    """The membership calls of a cluster whose members answer `removals`, one after the other."""

    def __init__(self, *removals: Exception | None) -> None:
        self._removals = list(removals)
        self.members = [1, 2, 3]

    async def member_remove(self, member_id: int) -> None:
        answer = self._removals.pop(0)
        if answer is not None:
            raise answer
        self.members.remove(member_id)

    async def member_list(self) -> MemberListResponse:
        return MemberListResponse(members=[Member(ID=one) for one in self.members])


async def test_remove_retries_not_found_while_member_is_listed() -> None:
    cluster: Any = Answers(UnavailableError("timed out"), MemberNotFoundError(), None)
    await remove_member(cast("Client", SimpleNamespace(cluster=cluster)), 3)
    assert cluster.members == [1, 2]
