"""The target of a rolling restart, and the members that do not run it yet."""

from dataclasses import dataclass

from kvorum.client import Client
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.implementation import KVORUM, NAMES, implementation_of
from kvorum.proto.versions import Version, parse_version


def minor_version(member: MemberView) -> Version | None:
    """Return a member's minor version, or None if it is unreachable."""
    return parse_version(member.status.version).cluster if member.status is not None else None


@dataclass(frozen=True, slots=True)
class Target:
    """The version and the implementation that a member is to run."""

    version: Version
    implementation: str = ""
    """Empty: either implementation."""

    def __str__(self) -> str:
        if self.implementation == KVORUM:
            return f"Kvorum (emulating etcd {self.version.short})"
        return f"{NAMES.get(self.implementation, '')} {self.version.short}".lstrip()

    async def is_run_by(self, client: Client, member: MemberView) -> bool:
        if minor_version(member) != self.version.cluster:
            return False
        implementation = self.implementation
        return (
            not implementation or await implementation_of(client, member.endpoint) == implementation
        )


async def pending_members(client: Client, view: ClusterView, target: Target) -> list[MemberView]:
    """Return the members that do not run `target` yet, the leader last."""
    pending = [member for member in view.members if not await target.is_run_by(client, member)]
    return sorted(pending, key=lambda member: (member.id == view.leader_id, member.label))
