"""The version table: the etcd version that each Raft request, and each field of one, needs.

An older member panics on an unknown request, and silently drops an unknown field. So nothing newer
than the cluster version is proposed, and a WAL is exported only to a version that can apply it.
What is not listed is known to 3.2.

Source: the descriptors in the binaries of 3.2 to 3.6 (`tests/interop/test_capabilities.py`).
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message

from kvorum.errors import Code, NotCapableError, StatusError
from kvorum.proto.raftpb import ConfChangeType
from kvorum.proto.versions import MIN_CLUSTER_VERSION, Version

V3_3, V3_4, V3_5, V3_6 = (Version(3, minor) for minor in range(3, 7))


class Capability(NamedTuple):
    """Something that members older than `since` cannot apply."""

    since: Version
    name: str

    def require(self, version: Version) -> None:
        """Raise StatusError if a cluster at `version` does not have this capability."""
        if version < self.since:
            raise StatusError(
                Code.FAILED_PRECONDITION,
                f"{NotCapableError.text}: {self.name} requires cluster version"
                f" {self.since.short}, and the cluster is at {version.short}",
            )


BASELINE: Final = Capability(MIN_CLUSTER_VERSION, "the v3 API")
LEASE_COMPARE: Final = Capability(V3_3, "a compare of a lease")
LEASE_PERMISSIONS: Final = Capability(V3_3, "a permission check of a lease's keys")
CORRUPT_ALARM: Final = Capability(V3_3, "the CORRUPT alarm")
LEARNER: Final = Capability(V3_4, "a learner")
LEASE_CHECKPOINT: Final = Capability(V3_4, "a lease checkpoint")
JOINT_CONSENSUS: Final = Capability(V3_4, "joint consensus")
AUTH_VALIDATION: Final = Capability(V3_4, "a check of a password's length and a permission's range")
HASHED_PASSWORD: Final = Capability(V3_5, "a hashed password")
DOWNGRADE: Final = Capability(V3_5, "a downgrade")
MEMBERSHIP_REQUESTS: Final = Capability(V3_5, "a v3 membership request")

FIELDS: Final[Mapping[str, Capability]] = {
    "RequestOp.request_txn": Capability(V3_3, "a nested transaction"),
    "Compare.range_end": Capability(V3_3, "a compare of a range"),
    "Compare.lease": LEASE_COMPARE,
    "CompareTarget.LEASE": LEASE_COMPARE,
    "AlarmType.CORRUPT": CORRUPT_ALARM,
    "UserAddOptions.no_password": Capability(V3_4, "a user without a password"),
    "InternalRaftRequest.lease_checkpoint": LEASE_CHECKPOINT,
    "AuthUserAddRequest.hashedPassword": HASHED_PASSWORD,
    "AuthUserChangePasswordRequest.hashedPassword": HASHED_PASSWORD,
    "InternalRaftRequest.auth_status": Capability(V3_5, "AuthStatus"),
    "InternalRaftRequest.cluster_version_set": MEMBERSHIP_REQUESTS,
    "InternalRaftRequest.cluster_member_attr_set": MEMBERSHIP_REQUESTS,
    "InternalRaftRequest.downgrade_info_set": DOWNGRADE,
    "InternalRaftRequest.downgrade_version_test": Capability(V3_6, "a downgrade test"),
}
"""Fields and enum values below `InternalRaftRequest`, as `Message.field` or `Enum.VALUE`."""

CONF_CHANGES: Final[Mapping[int, Capability]] = {ConfChangeType.ADD_LEARNER_NODE: LEARNER}
"""By the type of a configuration change. 3.3 declares learners, but panics on one."""

ENVELOPE: Final = Capability(V3_3, "a read at a past revision inside a writing transaction")
"""3.2 members disagree on such a transaction, and cannot nest it (`mvcc.txn_envelope`)."""


def needed_by(request: Message) -> Capability:
    """Return the newest capability that a request uses."""
    return max(_used(request), default=BASELINE)


def _used(request: Message) -> Iterator[Capability]:
    pending = [request]
    while pending:
        for field, value in pending.pop().ListFields():
            names = [_name(field)]
            if field.message_type is not None:
                pending += [value] if isinstance(value, Message) else value
            elif field.enum_type is not None and value in field.enum_type.values_by_number:
                names += [f"{field.enum_type.name}.{field.enum_type.values_by_number[value].name}"]
            yield from (FIELDS[name] for name in names if name in FIELDS)


def _name(field: Any) -> str:
    return f"{field.containing_type.name}.{field.name}"


def needed_at_most(field: Any) -> Version:
    """Return the version from which every value of this protobuf field may be proposed."""
    return max(FIELDS.get(name, BASELINE).since for name in names_below(field))


def names_below(field: Any) -> set[str]:
    """Return the names, as `FIELDS` spells them, of a field and of all that it can contain."""
    names, pending = set(), [field]
    while pending:
        field = pending.pop()
        name = _name(field)
        if name not in names:
            names.add(name)
            if field.message_type is not None:
                pending += field.message_type.fields
            elif field.enum_type is not None:
                names |= {f"{field.enum_type.name}.{one.name}" for one in field.enum_type.values}
    return names
