"""What an alarm forbids and what it leaves, request by request, beside stock 3.5."""

from collections.abc import Iterator
from typing import Any

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.params import extended
from tests.support.random_requests import Connection
from tests.support.servers import Server, start_server
from tests.support.stock import ALONE_FLAGS, require_stock_36
from tests.support.waiting import wait_until

NONE, NOSPACE, CORRUPT = 0, 1, 2
GET, ACTIVATE, DEACTIVATE = 0, 1, 2
STRANGER = 4242

PUT = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k"))
DELETE = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"none"))
READ = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k"))
LOCAL = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k", serializable=True))
NESTED_PUT = rpc.RequestOp(request_txn=rpc.TxnRequest(success=[PUT]))
NESTED_DELETE = rpc.RequestOp(request_txn=rpc.TxnRequest(success=[DELETE]))
TXNS = {
    "put": {"success": [PUT]},
    "put if not": {"success": [READ], "failure": [PUT]},
    "delete": {"success": [DELETE]},
    "delete and read": {"success": [DELETE, READ]},
    "read": {"success": [READ]},
    "read locally": {"success": [LOCAL]},
    "nothing": {},
    "nested put": {"success": [NESTED_PUT]},
    "nested delete": {"success": [NESTED_DELETE]},
}


REQUESTS = [
    ("Put", {"key": b"k"}),
    ("Range", {"key": b"k"}),
    ("Range", {"key": b"k", "serializable": True}),
    ("DeleteRange", {"key": b"none"}),
    ("Compact", {"revision": 2}),
    ("LeaseGrant", {"TTL": 60}),
    ("LeaseRevoke", {"ID": 55}),
    ("LeaseTimeToLive", {"ID": 56}),
    ("LeaseLeases", {}),
    ("Lock", {"name": b"l", "lease": 56}),
    ("Unlock", {"key": b"l/38"}),
    ("Leader", {"name": b"e"}),
    ("Campaign", {"name": b"e", "lease": 56}),
    ("HashKV", {}),
    ("MemberList", {"linearizable": True}),
]


class Member(Connection):
    """One connection to a member of its own cluster, which gets a key and two leases."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.server = server
        self.id = self.call("Status").header.member_id
        for lease in (55, 56):
            self.call("Put", key=b"k")
            self.call("LeaseGrant", TTL=600, ID=lease)

    def alarm(self, action: int, kind: int, member_id: int | None = None) -> list[str]:
        """The alarms of the answer, sorted; our own member is `own`."""
        member_id = self.id if member_id is None else member_id
        found = self.call("Alarm", action=action, alarm=kind, memberID=member_id).alarms
        return sorted(f"{one.memberID} {one.alarm}".replace(str(self.id), "own") for one in found)

    def answers(self) -> bool:
        return not self.refusal("Range", key=b"k")

    def health(self, query: str = "") -> tuple[int, str]:
        response = self.server.request(f"/health{query}")
        return response.status, response.text.strip()

    def errors(self) -> list[str]:
        return sorted(text.replace(str(self.id), "own") for text in self.call("Status").errors)

    def verdicts(self) -> dict[str, Any]:
        """What each kind of request is told."""
        found = {f"txn {name}": self.refusal("Txn", **fields) for name, fields in TXNS.items()}
        for method, fields in REQUESTS:
            found[f"{method} {fields}"] = self.refusal(method, **fields)
        return found


@pytest.fixture
def members() -> Iterator[tuple[Member, Member]]:
    """The server under test, and stock 3.5."""
    with (
        start_server(extra_flags=["--emulated-version=3.5"]) as ours,
        start_server("stock", extra_flags=ALONE_FLAGS) as stock,
        Member(ours) as first,
        Member(stock) as second,
    ):
        yield first, second


@pytest.mark.parametrize("kind", [NONE, NOSPACE, CORRUPT], ids=["none", "nospace", "corrupt"])
@pytest.mark.parametrize("restarted", [extended(False), True], ids=["at once", "after a restart"])
def test_alarm_rejects_same_requests_as_stock(
    members: tuple[Member, Member], kind: int, restarted: bool
) -> None:
    told = []
    for member in members:
        raised = member.alarm(ACTIVATE, kind)
        if restarted:
            member.server.restart(wait=False)
            wait_until(member.answers, "the member is back")
        told.append((raised, member.verdicts(), member.errors()))
    assert told[0] == told[1]


def test_nospace_alarm_rejects_nested_puts_as_stock_36() -> None:
    """Members decide this when they apply, so those of one cluster must agree."""
    told = []
    for kind in ("kvorum", str(require_stock_36().etcd)):
        with start_server(kind) as server, Member(server) as member:
            member.alarm(ACTIVATE, NOSPACE)
            told.append(member.verdicts())
    assert told[0] == told[1]
    assert "space exceeded" in told[0]["txn nested put"][1]


def test_alarm_list_and_disarm_match_stock(members: tuple[Member, Member]) -> None:
    told = []
    for member in members:
        alarm = member.alarm
        told.append(
            [
                alarm(GET, NONE),
                alarm(DEACTIVATE, NOSPACE),
                alarm(ACTIVATE, NONE),
                alarm(ACTIVATE, NOSPACE),
                alarm(ACTIVATE, NOSPACE),
                alarm(ACTIVATE, NOSPACE, STRANGER),
                alarm(ACTIVATE, NOSPACE, 0),
                alarm(GET, NONE),
                alarm(GET, NOSPACE),
                alarm(GET, CORRUPT),
                member.errors(),
                member.health(),
                alarm(DEACTIVATE, NONE),
                alarm(DEACTIVATE, NONE, 0),
                alarm(DEACTIVATE, NOSPACE, 99),
                alarm(DEACTIVATE, NOSPACE),
                alarm(DEACTIVATE, NOSPACE),
                alarm(DEACTIVATE, NOSPACE, STRANGER),
                alarm(DEACTIVATE, NOSPACE, 0),
                alarm(GET, NONE),
                alarm(ACTIVATE, CORRUPT),
                member.health(),
                member.health("?exclude=CORRUPT"),
                alarm(DEACTIVATE, CORRUPT),
                member.health(),
                member.refusal("Put", key=b"k"),
            ]
        )
    assert told[0] == told[1]
