"""The field names of what `kvorum` prints and stores."""

import json
import socket
from datetime import UTC, datetime
from pathlib import Path

import pytest

from kvorum import __version__
from kvorum.cli.kvorum.commands.doctor import format_report
from kvorum.cli.kvorum.commands.pki.flags import certificate_document
from kvorum.cli.kvorum.program import run
from kvorum.cli.kvorum.root import ROOT
from kvorum.cli.shared.cobra import find, flag_set_of
from kvorum.ops.backup.catalog.listing import backup_document
from kvorum.ops.backup.service.metrics import ServiceMetrics
from kvorum.ops.doctor.findings import Check, Finding, Severity
from kvorum.ops.local.member import LocalMember
from kvorum.ops.operation.output import pluralize
from kvorum.ops.upgrade import preflight
from kvorum.tls.inspection import Certificate
from tests.support.ops.backup.sample import BACKUP


@pytest.mark.parametrize("line", ["--version", "version", "defrag --version"])
def test_version_is_printed(capfd: pytest.CaptureFixture[str], line: str) -> None:
    assert run(line.split()) == 0
    assert capfd.readouterr().out.startswith(f"kvorum version: {__version__}\n")


def test_only_count_of_one_is_singular() -> None:
    assert [pluralize(n, "segment") for n in range(3)] == ["0 segments", "1 segment", "2 segments"]
    assert [pluralize(n, "prefix", "prefixes") for n in (1, 2)] == ["1 prefix", "2 prefixes"]


def test_unreachable_endpoint_hints_at_the_flag_only_if_it_is_the_default(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def has_hint(*flags: str) -> bool:
        assert (
            run(["member", "list", "--dial-timeout=200ms", "--command-timeout=200ms", *flags]) == 1
        )
        error = capfd.readouterr().err
        assert f"last tried {endpoint}" in error
        return "pass --endpoints" in error

    monkeypatch.setattr("kvorum.ops.status.cluster_status.REQUEST_TIMEOUT_S", 0.1)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        endpoint = f"127.0.0.1:{closed.getsockname()[1]}"
        command = find(ROOT, ["member", "list"]).command
        flag = next(flag for flag in command.flags if flag.name == "endpoints")
        monkeypatch.setattr(flag, "default", [endpoint])
        monkeypatch.delenv("ETCDCTL_ENDPOINTS", raising=False)
        assert flag_set_of(command, ()).values["endpoints"] == [endpoint]
        assert has_hint()
        assert not has_hint(f"--endpoints={endpoint}")
        monkeypatch.setenv("ETCDCTL_ENDPOINTS", endpoint)
        assert not has_hint()


def test_doctor_report_has_checks_remediations_and_verdict() -> None:
    findings = [
        Finding(Severity.WARNING, Check.WAL_FSYNC, "m1", "<= 64 ms", "m1 is slow", "Use an SSD."),
        Finding(Severity.OK, Check.LEADER, "cluster", "m1", "the leader is m1"),
    ]
    assert format_report(findings).splitlines() == [
        "CHECK          TARGET   VALUE     VERDICT",
        "leader         cluster  m1        OK",
        "WAL fsync p99  m1       <= 64 ms  WARNING",
        "",
        "WARNING  WAL fsync p99: m1 is slow",
        "         Remediation: Use an SSD.",
        "",
        "Verdict: degraded (1 warning, 1 check passed)",
    ]
    assert "OK       leader: the leader is m1" in format_report(findings, show_passed=True)


def test_finding_fields_are_stable() -> None:
    assert Finding(Severity.OK, Check.QUOTA, "m1", "1%", "text", "fix").to_json() == {
        **{"check": "quota usage", "target": "m1", "value": "1%", "severity": "ok"},
        **{"subject": "space", "text": "text", "remediation": "fix"},
    }
    assert preflight.PreflightFinding("m1", "text", "fix").to_json() == {
        "member": "m1",
        "problem": "text",
        "remediation": "fix",
        "blocks": True,
    }


def test_manifest_fields_are_stable() -> None:
    assert " ".join(json.loads(BACKUP.manifest())) == (
        "folder file cluster_id member revision compact_revision time_ms size_bytes sha256 hash_kv "
        "format lineage server_version implementation member_count initial_cluster "
        "cross_checked_with raft_offset witnesses gap time"
    )
    assert backup_document(BACKUP)["segments"] == 0


def test_backup_metrics_are_stable() -> None:
    metrics = ServiceMetrics(0, segments_total=1, segments_size_bytes_total=2, verified_revision=3)
    document = metrics.document()
    assert " ".join(document) == (
        "covered_revision lag_seconds full_revision full_time_seconds full_due_time_seconds "
        "full_size_bytes full_backups_total segments_total segments_size_bytes_total "
        "verified_revision failures_total gaps_total stores_differ healthy next_full lineage "
        "last_error"
    )
    assert {
        "kvorum_backup_segments_total 1",
        "kvorum_backup_segments_size_bytes_total 2",
        "kvorum_backup_verified_revision 3",
    } <= set(metrics.to_prometheus().splitlines())


def test_local_member_fields_are_stable(tmp_path: Path) -> None:
    member = LocalMember(tmp_path, "m1", 1, 2, "m1=url", "existing", ("--flag",), is_secured=True)
    record = json.loads(json.dumps(member.record()))
    assert " ".join(record) == (
        "name client_port peer_port initial_cluster initial_cluster_state extra_flags is_secured"
    )
    assert LocalMember.from_record(tmp_path, record) == member


def test_certificate_fields_are_stable() -> None:
    now = datetime.now(UTC)
    certificate = Certificate(
        source="f",
        common_name="c",
        names=(),
        usages=(),
        issuer="ca",
        serial="1",
        valid_from=now,
        valid_until=now,
        problems=(),
    )
    assert " ".join(certificate_document(certificate)) == (
        "source common_name names usages issuer serial valid_from valid_until problems days_left"
    )
