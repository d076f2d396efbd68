"""Keeps what a comparison of the members' data has found, because it runs only on request."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from kvorum.ops.backup.catalog.layout import format_time
from kvorum.ops.doctor.findings import CLUSTER, Check, Finding, Severity
from kvorum.ops.status.cluster_status import ClusterView
from kvorum.ops.verify.comparison import Comparison
from kvorum.runtime.clock import unix_ms


@dataclass(frozen=True, slots=True)
class _Mismatch:
    cluster_id: int
    member_ids: frozenset[int]
    """The member that differs; all that were compared if no majority agreed."""
    finding: Finding


class Mismatches:
    """A mismatch stays until its members have been compared again, or one of them is gone."""

    def __init__(self) -> None:
        self._kept: list[_Mismatch] = []

    def record(
        self, view: ClusterView, comparison: Comparison, findings: Sequence[Finding]
    ) -> None:
        """Replace the mismatches of the compared (healthy) members, unless it was inconclusive."""
        if not (comparison.verdict.is_same or comparison.verdict.is_diverged):
            return
        compared = frozenset(member.id for member in view.healthy)
        self._kept = [
            one for one in self._kept if one.cluster_id != view.id or one.member_ids - compared
        ]
        for finding in findings:
            if finding.check is Check.HASH and finding.severity is Severity.PROBLEM:
                named = (one for one in comparison.outliers if view.label_of(one) == finding.target)
                ids = compared if finding.target == CLUSTER else frozenset(named)
                text = f"{finding.text} (compared at {format_time(unix_ms())})"
                self._kept.append(_Mismatch(view.id, ids, replace(finding, text=text)))

    def findings(self, view: ClusterView) -> list[Finding]:
        members = {member.id for member in view.members}
        return [
            one.finding
            for one in self._kept
            if one.cluster_id == view.id and one.member_ids <= members
        ]
