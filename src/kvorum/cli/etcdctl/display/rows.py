"""Rows shared by the simple and table formats."""

from collections.abc import Callable, Sequence
lazy from typing import Final

from kvorum.cli.etcdctl.display.base import EndpointHash, EndpointStatus
from kvorum.golang.text import format_size
lazy from kvorum.cli.shared.output_version import V3_6, is_since
lazy from kvorum.proto.alarms import alarm_name
lazy from kvorum.proto.rpc_pb2 import NONE, AlarmMember, Member, StatusResponse

type Column = tuple[str, Callable[[StatusResponse], str], bool]
"""The header, the cell formatter, and whether the column is new in 3.6."""

STATUS_COLUMNS: Final[Sequence[Column]] = (
    ("ID", lambda one: f"{one.header.member_id:x}", False),
    ("version", lambda one: one.version, False),
    ("storage version", lambda one: one.storageVersion, True),
    ("db size", lambda one: format_size(one.dbSize), False),
    ("in use", lambda one: format_size(one.dbSizeInUse), True),
    ("percentage not in use", lambda one: f"{_unused_percent(one)}%", True),
    ("quota", lambda one: format_size(one.dbSizeQuota), True),
    ("is leader", lambda one: truth(one.leader == one.header.member_id), False),
    ("is learner", lambda one: truth(one.isLearner), False),
    ("raft term", lambda one: str(one.raftTerm), False),
    ("raft index", lambda one: str(one.raftIndex), False),
    ("raft applied index", lambda one: str(one.raftAppliedIndex), False),
    ("errors", lambda one: ", ".join(one.errors), False),
    ("downgrade target version", lambda one: one.downgradeInfo.targetVersion, True),
    ("downgrade enabled", lambda one: truth(one.downgradeInfo.enabled), True),
)


def status_table(statuses: Sequence[EndpointStatus]) -> tuple[list[str], list[list[str]]]:
    """Return headers and rows, with 3.6's columns if every member is 3.6 or later."""
    is_36 = bool(statuses) and all(is_since(V3_6, one.response.version) for one in statuses)
    columns = [(heading, show) for heading, show, is_new in STATUS_COLUMNS if is_36 or not is_new]
    rows = [[one.endpoint, *(show(one.response) for _, show in columns)] for one in statuses]
    return ["endpoint", *(heading for heading, _ in columns)], rows


def _unused_percent(response: StatusResponse) -> int:
    return 100 - response.dbSizeInUse * 100 // response.dbSize if response.dbSize else 0


def hash_table(hashes: Sequence[EndpointHash]) -> tuple[list[str], list[list[str]]]:
    """Return headers and rows, with the hash revision if every member reports one."""
    rows = [[one.endpoint, str(one.response.hash)] for one in hashes]
    if not hashes or not all(one.response.hash_revision for one in hashes):
        return ["endpoint", "hash"], rows
    for row, one in zip(rows, hashes, strict=True):
        row.append(str(one.response.hash_revision))
    return ["endpoint", "hash", "hash revision"], rows


def alarm_text(alarm: AlarmMember) -> str:
    """Format an alarm as Go prints the message, omitting zero fields."""
    parts = [f"memberID:{alarm.memberID} "] if alarm.memberID else []
    if alarm.alarm != NONE:
        parts.append(f"alarm:{alarm_name(alarm.alarm)} ")
    return "".join(parts)


def truth(value: bool) -> str:
    """Format a boolean as Go does."""
    return "true" if value else "false"


def member_row(member: Member) -> list[str]:
    return [
        f"{member.ID:x}",
        "started" if member.name else "unstarted",
        member.name,
        ",".join(member.peerURLs),
        ",".join(member.clientURLs),
        truth(member.isLearner),
    ]
