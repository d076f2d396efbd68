"""Prometheus alerting rules, each with a remediation.

The metrics are those of stock etcd 3.5, except for `kvorum_…`. Alert names are public interface.

Source: docs/monitoring.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from kvorum.ops.deploy.pods import as_yaml

CRITICAL, WARNING = "critical", "warning"
CLUSTER = "cluster, job"
"""The labels that the members of one cluster share."""


@dataclass(frozen=True, kw_only=True)
class Alert:
    """One alerting rule. `JOB` in its expression is replaced with the members' label selector."""

    name: str
    expr: str
    wait: str
    """The rule's `for` duration."""
    severity: str
    summary: str
    remediation: str


ETCD = (
    Alert(
        name="EtcdMemberDown",
        expr="up{JOB} == 0",
        wait="5m",
        severity=WARNING,
        summary="etcd member {{ $labels.instance }} is down.",
        remediation="Restart it. If its disk is lost: `kvorum member replace --help`.",
    ),
    Alert(
        name="EtcdMajorityAtRisk",
        expr=(
            f"sum by ({CLUSTER}) (up{{JOB}}) < count by ({CLUSTER}) (up{{JOB}})"
            f" and sum by ({CLUSTER}) (up{{JOB}})"
            f" <= floor(count by ({CLUSTER}) (up{{JOB}}) / 2) + 1"
        ),
        wait="3m",
        severity=CRITICAL,
        summary="Only {{ $value }} members of {{ $labels.job }} are up: quorum is lost or at risk.",
        remediation="Restore the other members; `kvorum doctor` shows what is wrong with them.",
    ),
    Alert(
        name="EtcdNoLeader",
        expr="etcd_server_has_leader{JOB} == 0",
        wait="1m",
        severity=CRITICAL,
        summary="etcd member {{ $labels.instance }} has no leader and cannot accept writes.",
        remediation="A quorum of the members must be up and connected: `kvorum doctor`.",
    ),
    Alert(
        name="EtcdLeaderChangesOften",
        expr=(
            f"max by ({CLUSTER}) (increase(etcd_server_leader_changes_seen_total{{JOB}}[15m])) >= 4"
        ),
        wait="5m",
        severity=WARNING,
        summary="{{ $labels.job }} had {{ $value | humanize }} leader changes in 15 minutes.",
        remediation="Check for slow disks, network latency and CPU starvation.",
    ),
    Alert(
        name="EtcdProposalsFail",
        expr=f"sum by ({CLUSTER}) (increase(etcd_server_proposals_failed_total{{JOB}}[15m])) > 5",
        wait="5m",
        severity=WARNING,
        summary="{{ $labels.job }} had {{ $value | humanize }} failed proposals in 15 minutes.",
        remediation="The members are losing their leader, or are overloaded: `kvorum doctor`.",
    ),
    Alert(
        name="EtcdHeartbeatsLate",
        expr="increase(etcd_server_heartbeat_send_failures_total{JOB}[15m]) > 10",
        wait="5m",
        severity=WARNING,
        summary="The leader {{ $labels.instance }} is sending heartbeats late.",
        remediation=(
            "Give it a faster disk or more CPU; `kvorum keys top` shows the largest prefixes."
        ),
    ),
    Alert(
        name="EtcdLogDiskSlow",
        expr=(
            f"histogram_quantile(0.99, sum by ({CLUSTER}, instance, le)"
            " (rate(etcd_disk_wal_fsync_duration_seconds_bucket{JOB}[5m]))) > 0.5"
        ),
        wait="10m",
        severity=WARNING,
        summary="WAL fsync p99 on {{ $labels.instance }} is {{ $value | humanizeDuration }}.",
        remediation="Every write waits for the fsync. Use a dedicated SSD.",
    ),
    Alert(
        name="EtcdDatabaseDiskSlow",
        expr=(
            f"histogram_quantile(0.99, sum by ({CLUSTER}, instance, le)"
            " (rate(etcd_disk_backend_commit_duration_seconds_bucket{JOB}[5m]))) > 0.5"
        ),
        wait="10m",
        severity=WARNING,
        summary="Backend commit p99 on {{ $labels.instance }} is {{ $value | humanizeDuration }}.",
        remediation="Use a dedicated SSD, and defragment the database: `kvorum defrag`.",
    ),
    Alert(
        name="EtcdMembersFarApart",
        expr=(
            f"histogram_quantile(0.99, sum by ({CLUSTER}, instance, To, le)"
            " (rate(etcd_network_peer_round_trip_time_seconds_bucket{JOB}[5m]))) > 0.15"
        ),
        wait="10m",
        severity=WARNING,
        summary=(
            "Peer round-trip time p99 from {{ $labels.instance }} to member {{ $labels.To }} is "
            "{{ $value | humanizeDuration }}."
        ),
        remediation="Check the network between them. --heartbeat-interval must exceed this time.",
    ),
    Alert(
        name="EtcdDatabaseNearlyFull",
        expr=(
            "etcd_mvcc_db_total_size_in_bytes{JOB}"
            " / (etcd_server_quota_backend_bytes{JOB} > 0) > 0.8"
        ),
        wait="10m",
        severity=CRITICAL,
        summary=(
            "The database of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of "
            "its quota. At 100% the cluster rejects writes (NOSPACE)."
        ),
        remediation=(
            "`kvorum defrag --cluster` reclaims space; `kvorum keys top` shows the largest "
            "prefixes."
        ),
    ),
    Alert(
        name="EtcdDatabaseFullSoon",
        expr=(
            "predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes{JOB}[6h], 24 * 3600)"
            " > (etcd_server_quota_backend_bytes{JOB} > 0)"
        ),
        wait="1h",
        severity=WARNING,
        summary=(
            "At its current growth rate, {{ $labels.instance }} reaches its quota within a day."
        ),
        remediation="`kvorum keys top` shows what grows. Compact the history, or raise the quota.",
    ),
    Alert(
        name="EtcdDatabaseMostlyFree",
        expr=(
            "etcd_mvcc_db_total_size_in_use_in_bytes{JOB} / etcd_mvcc_db_total_size_in_bytes{JOB}"
            " < 0.5 and etcd_mvcc_db_total_size_in_bytes{JOB} > 500 * 1024 * 1024"
        ),
        wait="1h",
        severity=WARNING,
        summary=(
            "Only {{ $value | humanizePercentage }} of the database of {{ $labels.instance }} is "
            "in use."
        ),
        remediation="`kvorum defrag --cluster` returns the fragmented space to the file system.",
    ),
    Alert(
        name="EtcdFilesRunOut",
        expr="process_open_fds{JOB} / process_max_fds{JOB} > 0.8",
        wait="10m",
        severity=WARNING,
        summary=(
            "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
        ),
        remediation=(
            "Raise the limit (LimitNOFILE), or find the clients that keep connections open."
        ),
    ),
)
"""Rules for both Kvorum and stock etcd members."""

KVORUM = (
    Alert(
        name="KvorumCertificateEnds",
        expr="kvorum_certificate_expiration_timestamp_seconds{JOB} - time() < 14 * 86400",
        wait="1h",
        severity=WARNING,
        summary=(
            "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
        ),
        remediation="Renew it with `kvorum pki renew`; the member reloads it without a restart.",
    ),
    Alert(
        name="KvorumTlsReloadFailed",
        expr="kvorum_tls_reload_failed{JOB} == 1",
        wait="2m",
        severity=CRITICAL,
        summary="{{ $labels.instance }} cannot reload {{ $labels.path }}.",
        remediation=(
            "Replace the file; the server log says what is wrong. An invalid CA file or CRL "
            "rejects all new connections, and an invalid key pair leaves the old one in use."
        ),
    ),
    Alert(
        name="KvorumRefusesLargeReads",
        expr="increase(kvorum_long_reads_rejected_total{JOB}[15m]) > 0",
        wait="5m",
        severity=WARNING,
        summary=(
            "{{ $labels.instance }} rejected large reads, or cancelled those of slow clients."
        ),
        remediation="Find the client that reads large ranges, and have it paginate (limit).",
    ),
)
"""Rules on metrics that only Kvorum members export."""

_BACKUP_SEEN = "max_over_time(kvorum_backup_healthy[7d])"

BACKUP = (
    Alert(
        name="KvorumBackupDown",
        # The metrics of a dead service are absent, not 0. Its target is recognized by the job name
        # or by its earlier metrics; the last line covers a target that service discovery has
        # dropped.
        expr=(
            'up{job=~".*kvorum-backup.*"} == 0'
            f" or (up == 0 and on (job, instance) {_BACKUP_SEEN})"
            f" or on ({CLUSTER}) ({_BACKUP_SEEN} unless on ({CLUSTER}) kvorum_backup_healthy)"
        ),
        wait="5m",
        severity=CRITICAL,
        summary="The backup service {{ $labels.instance }} is down.",
        remediation="Restart it; `journalctl --unit=kvorum-backup` shows why it exited.",
    ),
    Alert(
        name="KvorumFullBackupOverdue",
        expr="time() - (kvorum_backup_full_due_time_seconds > 0) > 3600",
        wait="5m",
        severity=CRITICAL,
        summary="A full backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} late.",
        remediation="Its log and its status page show why full backups fail.",
    ),
    Alert(
        name="KvorumBackupGap",
        # increase() misses a gap that is counted before the first scrape.
        expr=(
            "increase(kvorum_backup_gaps_total[1h]) > 0"
            " or (kvorum_backup_gaps_total > 0 unless kvorum_backup_gaps_total offset 1h)"
        ),
        wait="1m",
        severity=WARNING,
        summary=(
            "The backups of {{ $labels.instance }} have a gap: some revisions cannot be restored."
        ),
        remediation=(
            "`kvorum backup --list --store=STORE` shows the gap. Raise the compaction retention."
        ),
    ),
    Alert(
        name="KvorumBackupLate",
        expr="kvorum_backup_healthy == 0",
        wait="5m",
        severity=CRITICAL,
        summary="The incremental backups of {{ $labels.instance }} are lagging or failing.",
        remediation="Its log and its status page show why.",
    ),
    Alert(
        name="KvorumBackupStoresDiffer",
        expr="kvorum_backup_stores_differ == 1",
        wait="1h",
        severity=WARNING,
        summary=(
            "The primary and secondary backup stores of {{ $labels.instance }} are out of sync."
        ),
        remediation="The service syncs them once both are reachable and have free space.",
    ),
)
"""Rules on the metrics of the `kvorum backup` service."""

GROUPS = {"etcd": ETCD, "kvorum": KVORUM, "kvorum-backup": BACKUP}


def alerts_text(job: str) -> str:
    """Return the rules file; `job` is a regular expression for the jobs that scrape members."""
    selector = f"job=~{_quoted(job)}"
    return as_yaml(
        {
            "groups": [
                {"name": name, "rules": _rules(alerts, selector)} for name, alerts in GROUPS.items()
            ]
        }
    )


def _rules(alerts: Sequence[Alert], selector: str) -> list[dict[str, object]]:
    return [
        {
            "alert": alert.name,
            "expr": alert.expr.replace("JOB", selector),
            "for": alert.wait,
            "labels": {"severity": alert.severity},
            "annotations": {"summary": alert.summary, "description": alert.remediation},
        }
        for alert in alerts
    ]


def _quoted(text: str) -> str:
    """Return a PromQL string literal."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
