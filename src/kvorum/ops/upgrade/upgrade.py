"""`kvorum upgrade`: a rollout of another etcd version, with the same implementation."""

from __future__ import annotations

from collections.abc import Sequence

from kvorum.ops.cluster_status import ClusterView, MemberView
from kvorum.ops.command_line import is_kvorum
from kvorum.ops.invocation import Invocation
from kvorum.ops.journal import Journal
from kvorum.ops.upgrade.preflight import (
    PreflightFinding,
    check_upgrade,
    check_v2_data,
    named,
    next_version,
)
from kvorum.ops.upgrade.restart_safety import Need
from kvorum.ops.upgrade.rollout import Rollout
from kvorum.ops.upgrade.swaps import BinarySwap
from kvorum.ops.upgrade.target import Target
from kvorum.proto.versions import Version, parse_version


async def upgrade_findings(
    invocation: Invocation, view: ClusterView, version: Version
) -> list[PreflightFinding]:
    """Return what keeps the cluster from running `version`."""
    command_lines = {
        member.id: (await invocation.probe(member)).command_line
        for member in view.members
        if member.status
    }
    findings = check_upgrade(view, version, command_lines, has_credentials=bool(invocation.user))
    return findings + named("v2-data", check_v2_data(view, version, command_lines))


class Upgrade(Rollout):
    """A rolling upgrade to `options.to`, by default the next minor version."""

    is_migration = False

    async def choose_target(self, view: ClusterView, journal: Journal) -> Target:
        if self.options.to:
            return Target(parse_version(self.options.to).cluster)
        # After the last restart of an interrupted run, the next version is already another.
        for entry in journal.entries:
            if not entry.new.implementation:
                return Target(max(entry.old.version, entry.new.version, view.oldest_version))
        return Target(next_version(view))

    async def check(
        self, view: ClusterView, target: Target, pending: Sequence[MemberView], needs: list[Need]
    ) -> list[PreflightFinding]:
        if not (pending or view.find_problems()):
            return []
        return await upgrade_findings(self.invocation, view, target.version)

    async def prepare(
        self, view: ClusterView, target: Target, member: MemberView, swap: BinarySwap | None
    ) -> tuple[BinarySwap | None, str]:
        if not is_kvorum((await self.invocation.probe(member)).command_line):
            return swap, ""
        flag = f"--emulated-version={target.version.short}"
        return swap, f"it is a Kvorum member: restart the same binary with {flag}"
