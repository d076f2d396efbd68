"""`kvorum upgrade`: a rollout of another etcd version, with the same implementation."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from kvorum.ops.maintenance.journal import Journal
from kvorum.ops.maintenance.target import Target
from kvorum.ops.node.command_line import is_kvorum
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.invocation import Invocation
from kvorum.ops.upgrade.preflight import (
    PreflightFinding,
    check_upgrade,
    check_v2_data,
    named,
    next_version,
)
from kvorum.ops.upgrade.process_lookup import Process, find_process
from kvorum.ops.upgrade.rollout import Rollout
from kvorum.proto.versions import Version, parse_version

CheckRelease = Callable[[MemberView, Sequence[str], Process | None], Iterator[PreflightFinding]]
"""Loads a Kvorum member's configuration as this release would. That takes a higher layer."""


async def upgrade_findings(
    invocation: Invocation, view: ClusterView, version: Version, check_release: CheckRelease
) -> list[PreflightFinding]:
    """Return what keeps the cluster from running `version`, with this release of Kvorum."""
    command_lines = {
        member.id: (await invocation.probe(member)).command_line
        for member in view.members
        if member.status
    }
    findings = check_upgrade(view, version, command_lines, has_credentials=bool(invocation.user))
    for member in (member for member in view.members if member.status):
        process = find_process(view.id, member.id)
        findings += check_release(member, command_lines[member.id], process)
    return findings + named("v2-data", check_v2_data(view, version, command_lines))


@dataclass
class Upgrade(Rollout):
    """A rolling upgrade to `options.to`, by default the next minor version."""

    check_release: CheckRelease
    is_migration = False

    async def choose_target(self, view: ClusterView, journal: Journal) -> Target:
        if self.options.to:
            return Target(parse_version(self.options.to).cluster)
        # After the last restart of an interrupted run, the next version is already another.
        for entry in journal.entries:
            if not entry.new.implementation:  # an upgrade's entry, not a migration's
                return Target(max(entry.old.version, entry.new.version, view.oldest_version))
        return Target(next_version(view))

    async def check(
        self, view: ClusterView, target: Target, pending: Sequence[MemberView]
    ) -> list[PreflightFinding]:
        if not (pending or view.find_problems()):
            return []
        return await upgrade_findings(self.invocation, view, target.version, self.check_release)

    async def hint(self, target: Target, member: MemberView) -> str:
        if not is_kvorum((await self.invocation.probe(member)).command_line):
            return ""
        flag = f"--emulated-version={target.version.short}"
        return f"it is a Kvorum member: restart the same binary with {flag}"
