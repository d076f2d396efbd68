"""Alert rules for Prometheus: what an operator of etcd wants to be woken by, and what helps then.

Source: docs/monitoring.md; the metrics are those of stock etcd 3.5, but for `kvorum_…`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from kvorum.ops.deploy.pods import as_yaml

CRITICAL, WARNING = "critical", "warning"
CLUSTER = "cluster, job"
"""Labels that members of one cluster share."""


@dataclass(frozen=True, kw_only=True)
class Alert:
    """One rule. `JOB` in its expression stands for the selector of the members."""

    name: str
    expr: str
    wait: str
    """For so long it must be true."""
    severity: str
    summary: str
    cure: str


ETCD = (
    Alert(
        name="EtcdMemberDown",
        expr="up{JOB} == 0",
        wait="5m",
        severity=WARNING,
        summary="The etcd member {{ $labels.instance }} does not answer.",
        cure="Start it again. If its disk is lost: `kvorum member replace --help`.",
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
        summary="Only {{ $value }} members of {{ $labels.job }} answer. With one less, it stops.",
        cure="Bring the others back: `kvorum doctor` tells what is wrong with them.",
    ),
    Alert(
        name="EtcdNoLeader",
        expr="etcd_server_has_leader{JOB} == 0",
        wait="1m",
        severity=CRITICAL,
        summary="The etcd member {{ $labels.instance }} knows no leader, and takes no writes.",
        cure="A majority of the members must run and reach each other: `kvorum doctor`.",
    ),
    Alert(
        name="EtcdLeaderChangesOften",
        expr=(
            f"max by ({CLUSTER}) (increase(etcd_server_leader_changes_seen_total{{JOB}}[15m])) >= 4"
        ),
        wait="5m",
        severity=WARNING,
        summary="{{ $labels.job }} changed its leader {{ $value | humanize }} times in 15 minutes.",
        cure="Look for slow disks, a slow network or members without processor time.",
    ),
    Alert(
        name="EtcdProposalsFail",
        expr=f"sum by ({CLUSTER}) (increase(etcd_server_proposals_failed_total{{JOB}}[15m])) > 5",
        wait="5m",
        severity=WARNING,
        summary="{{ $value | humanize }} writes to {{ $labels.job }} have failed in 15 minutes.",
        cure="The members lose their leader, or are overloaded: `kvorum doctor`.",
    ),
    Alert(
        name="EtcdHeartbeatsLate",
        expr="increase(etcd_server_heartbeat_send_failures_total{JOB}[15m]) > 10",
        wait="5m",
        severity=WARNING,
        summary="The leader {{ $labels.instance }} is too busy to send its heartbeats in time.",
        cure="Give it a faster disk or more processor time; `kvorum keys top` shows what fills it.",
    ),
    Alert(
        name="EtcdLogDiskSlow",
        expr=(
            f"histogram_quantile(0.99, sum by ({CLUSTER}, instance, le)"
            " (rate(etcd_disk_wal_fsync_duration_seconds_bucket{JOB}[5m]))) > 0.5"
        ),
        wait="10m",
        severity=WARNING,
        summary="The log of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to flush.",
        cure="Every write waits for it. Give etcd a disk of its own, an SSD.",
    ),
    Alert(
        name="EtcdDatabaseDiskSlow",
        expr=(
            f"histogram_quantile(0.99, sum by ({CLUSTER}, instance, le)"
            " (rate(etcd_disk_backend_commit_duration_seconds_bucket{JOB}[5m]))) > 0.5"
        ),
        wait="10m",
        severity=WARNING,
        summary="{{ $labels.instance }} takes {{ $value | humanizeDuration }} for a commit.",
        cure="Give etcd a disk of its own, an SSD; defragment it: `kvorum defrag`.",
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
            "A message from {{ $labels.instance }} to the member {{ $labels.To }} and back takes"
            " {{ $value | humanizeDuration }}."
        ),
        cure="Look at the network between them. --heartbeat-interval must be above this time.",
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
            "The database of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its"
            " quota. At 100% the cluster takes no writes."
        ),
        cure="`kvorum defrag --cluster` frees what it can; `kvorum keys top` shows what is there.",
    ),
    Alert(
        name="EtcdDatabaseFullSoon",
        expr=(
            "predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes{JOB}[6h], 24 * 3600)"
            " > (etcd_server_quota_backend_bytes{JOB} > 0)"
        ),
        wait="1h",
        severity=WARNING,
        summary="If it grows on like this, {{ $labels.instance }} is full within a day.",
        cure="`kvorum keys top` shows what grows. Compact the history, or raise the quota.",
    ),
    Alert(
        name="EtcdDatabaseMostlyFree",
        expr=(
            "etcd_mvcc_db_total_size_in_use_in_bytes{JOB} / etcd_mvcc_db_total_size_in_bytes{JOB}"
            " < 0.5 and etcd_mvcc_db_total_size_in_bytes{JOB} > 500 * 1024 * 1024"
        ),
        wait="1h",
        severity=WARNING,
        summary="{{ $labels.instance }} fills {{ $value | humanizePercentage }} of its database.",
        cure="`kvorum defrag --cluster` gives the rest back to the disk.",
    ),
    Alert(
        name="EtcdFilesRunOut",
        expr="process_open_fds{JOB} / process_max_fds{JOB} > 0.8",
        wait="10m",
        severity=WARNING,
        summary="{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open files.",
        cure="Raise the limit (LimitNOFILE), or find the clients that keep connections open.",
    ),
)
"""True of any etcd, Kvorum's and stock's."""

KVORUM = (
    Alert(
        name="KvorumCertificateEnds",
        expr="kvorum_certificate_valid_until_seconds{JOB} - time() < 14 * 86400",
        wait="1h",
        severity=WARNING,
        summary="A certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}.",
        cure="`kvorum pki renew` renews it; the member takes the new file without a restart.",
    ),
    Alert(
        name="KvorumRefusesLargeReads",
        expr="increase(kvorum_long_reads_refused_total{JOB}[15m]) > 0",
        wait="5m",
        severity=WARNING,
        summary="{{ $labels.instance }} has refused large reads: others left no room for them.",
        cure="Find the client that reads so much, and have it read in pages (limit).",
    ),
)
"""Only members of Kvorum have these metrics."""

_BACKUP_SEEN = "max_over_time(kvorum_backup_healthy[7d])"

BACKUP = (
    Alert(
        name="KvorumBackupDown",
        # The metrics of a dead service are absent, not 0. Its target is known by the job's name or
        # by what it served before; the last line is for a target that discovery has dropped.
        expr=(
            'up{job=~".*kvorum-backup.*"} == 0'
            f" or (up == 0 and on (job, instance) {_BACKUP_SEEN})"
            f" or on ({CLUSTER}) ({_BACKUP_SEEN} unless on ({CLUSTER}) kvorum_backup_healthy)"
        ),
        wait="5m",
        severity=CRITICAL,
        summary="The backup service {{ $labels.instance }} is down.",
        cure="Start it again; `journalctl --unit=kvorum-backup` shows why it exited.",
    ),
    Alert(
        name="KvorumFullBackupOverdue",
        expr="time() - (kvorum_backup_full_due_time_seconds > 0) > 3600",
        wait="5m",
        severity=CRITICAL,
        summary="A full backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} late.",
        cure="Its log and its status page show why full backups fail.",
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
        summary="The backups of {{ $labels.instance }} lack revisions, which cannot be restored.",
        cure="`kvorum backup --list --store=STORE` shows the gap. Compact less of the history.",
    ),
    Alert(
        name="KvorumBackupLate",
        expr="kvorum_backup_healthy == 0",
        wait="5m",
        severity=CRITICAL,
        summary="The backup service {{ $labels.instance }} does not store what changes.",
        cure="Its log and its status page tell why.",
    ),
    Alert(
        name="KvorumBackupStoresDiffer",
        expr="kvorum_backup_stores_differ == 1",
        wait="1h",
        severity=WARNING,
        summary="One of the two stores of {{ $labels.instance }} lacks what the other one has.",
        cure="The service fills it as soon as it can be reached and has room.",
    ),
)
"""Of the status page of `kvorum backup`."""

GROUPS = {"etcd": ETCD, "kvorum": KVORUM, "kvorum-backup": BACKUP}


def alerts_text(job: str) -> str:
    """A file of rules.

    Args:
        job: a regular expression for the jobs that scrape members.
    """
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
            "alert": one.name,
            "expr": one.expr.replace("JOB", selector),
            "for": one.wait,
            "labels": {"severity": one.severity},
            "annotations": {"summary": one.summary, "description": one.cure},
        }
        for one in alerts
    ]


def _quoted(text: str) -> str:
    """Text in the query language of Prometheus."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
