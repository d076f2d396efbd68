"""The last line of `kvorum doctor`."""

import pytest

from kvorum.cli.kvorum.commands.doctor import format_report
from kvorum.ops.doctor.findings import Check, Finding, Severity


@pytest.mark.parametrize(
    ("count", "severity", "verdict"),
    [
        (1, Severity.WARNING, "degraded (1 warning, 0 checks passed)"),
        (5, Severity.PROBLEM, "unhealthy (5 problems, 0 checks passed)"),
        (2, Severity.NOTE, "healthy (2 notes, 0 checks passed)"),
        (14, Severity.OK, "healthy (14 checks passed)"),
    ],
)
def test_summary_line_pluralizes_counts(count: int, severity: Severity, verdict: str) -> None:
    findings = [Finding(severity, Check.QUOTA, "m1", "1%", "text")] * count
    assert format_report(findings).splitlines()[-1] == f"Verdict: {verdict}"
