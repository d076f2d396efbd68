"""A Grafana dashboard: a cluster overview, then one row per subsystem.

Source: the dashboard JSON model in Grafana's documentation.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

Json = dict[str, object]

COLUMNS = 24
HEIGHT = 7
SCHEMA_VERSION = 39
SOURCE = {"type": "prometheus", "uid": "${datasource}"}

_RATE = "[$__rate_interval]"
_MEMBER = "{{instance}}"


@dataclass(frozen=True)
class Panel:
    """One panel. `JOB` in a query is replaced with the selected cluster's label selector."""

    title: str
    queries: tuple[tuple[str, str], ...]
    """Each PromQL query with its legend."""
    unit: str = "short"
    text: str = ""
    """The description, shown as a tooltip."""
    kind: str = "timeseries"
    width: int = 8


def _stat(title: str, query: str, unit: str = "short", text: str = "") -> Panel:
    return Panel(title, ((query, ""),), unit, text, kind="stat", width=4)


def _p99(metric: str, by: str = "instance") -> str:
    """Return the query for a histogram's p99."""
    return f"histogram_quantile(0.99, sum by ({by}, le) (rate({metric}_bucket{{JOB}}{_RATE})))"


def _rates(*metrics: tuple[str, str]) -> tuple[tuple[str, str], ...]:
    return tuple((f"sum(rate({metric}{{JOB}}{_RATE}))", name) for metric, name in metrics)


def _by_member(metric: str) -> tuple[str, str]:
    return (f"{metric}{{JOB}}", _MEMBER)


ETCD = {
    "Cluster": (
        _stat("Members up", "sum(up{JOB})"),
        _stat("Members with a leader", "sum(etcd_server_has_leader{JOB})"),
        _stat(
            "Leader changes (24 h)",
            "max(increase(etcd_server_leader_changes_seen_total{JOB}[1d]))",
        ),
        _stat("Keys", "max(etcd_debugging_mvcc_keys_total{JOB})"),
        _stat(
            "Quota usage",
            "max(etcd_mvcc_db_total_size_in_bytes{JOB} / etcd_server_quota_backend_bytes{JOB})",
            "percentunit",
            "At 100% the cluster rejects writes (NOSPACE).",
        ),
        _stat("Watchers", "sum(etcd_debugging_mvcc_watcher_total{JOB})"),
    ),
    "Requests": (
        Panel(
            "gRPC requests by method",
            (
                (
                    f"sum by (grpc_method) (rate(grpc_server_started_total{{JOB}}{_RATE}))",
                    "{{grpc_method}}",
                ),
            ),
            "reqps",
        ),
        Panel(
            "gRPC errors",
            (
                (
                    "sum by (grpc_method, grpc_code)"
                    f' (rate(grpc_server_handled_total{{JOB, grpc_code!="OK"}}{_RATE}))',
                    "{{grpc_method}}: {{grpc_code}}",
                ),
            ),
            "reqps",
        ),
        Panel(
            "Key-value operations",
            _rates(
                ("etcd_mvcc_put_total", "put"),
                ("etcd_mvcc_delete_total", "delete"),
                ("etcd_mvcc_range_total", "range"),
                ("etcd_mvcc_txn_total", "transaction"),
            ),
            "ops",
            "Each member counts what it applies, so a write counts once per member.",
        ),
        Panel(
            "Client traffic",
            _rates(
                ("etcd_network_client_grpc_received_bytes_total", "received"),
                ("etcd_network_client_grpc_sent_bytes_total", "sent"),
            ),
            "Bps",
        ),
        Panel("Watchers", (_by_member("etcd_debugging_mvcc_watcher_total"),)),
        Panel(
            "Slow watchers",
            (_by_member("etcd_debugging_mvcc_slow_watcher_total"),),
            text="Watchers whose clients read more slowly than events arrive.",
        ),
    ),
    "Raft": (
        Panel("Current leader", (_by_member("etcd_server_is_leader"),)),
        Panel(
            "Pending and failed proposals",
            (
                ("sum(etcd_server_proposals_pending{JOB})", "pending"),
                (
                    f"sum(rate(etcd_server_proposals_failed_total{{JOB}}{_RATE}))",
                    "failed/s",
                ),
            ),
        ),
        Panel(
            "Apply lag (committed minus applied)",
            (
                (
                    "etcd_server_proposals_committed_total{JOB}"
                    " - etcd_server_proposals_applied_total{JOB}",
                    _MEMBER,
                ),
            ),
            text="A member that lags for long is overloaded.",
        ),
        Panel(
            "Peer round-trip time p99",
            (
                (
                    _p99("etcd_network_peer_round_trip_time_seconds", "instance, To"),
                    "{{instance}} to {{To}}",
                ),
            ),
            "s",
        ),
        Panel(
            "Late heartbeats",
            ((f"rate(etcd_server_heartbeat_send_failures_total{{JOB}}{_RATE})", _MEMBER),),
        ),
        Panel(
            "Slow applies",
            ((f"rate(etcd_server_slow_apply_total{{JOB}}{_RATE})", _MEMBER),),
            "reqps",
        ),
    ),
    "Disk": (
        Panel(
            "WAL fsync p99",
            ((_p99("etcd_disk_wal_fsync_duration_seconds"), _MEMBER),),
            "s",
            "Every write waits for the fsync. Above 10 ms, the disk is too slow for etcd.",
        ),
        Panel(
            "Backend commit p99",
            ((_p99("etcd_disk_backend_commit_duration_seconds"), _MEMBER),),
            "s",
        ),
        Panel(
            "Database size",
            (
                ("etcd_mvcc_db_total_size_in_bytes{JOB}", "{{instance}}: file"),
                ("etcd_mvcc_db_total_size_in_use_in_bytes{JOB}", "{{instance}}: in use"),
                ("max(etcd_server_quota_backend_bytes{JOB})", "quota"),
            ),
            "bytes",
            "`kvorum defrag` reclaims the difference between the file size and the size in use.",
        ),
    ),
    "Process": (
        Panel(
            "CPU",
            ((f"rate(process_cpu_seconds_total{{JOB}}{_RATE})", _MEMBER),),
            "percentunit",
        ),
        Panel("Memory", (_by_member("process_resident_memory_bytes"),), "bytes"),
        Panel("Open file descriptors", (_by_member("process_open_fds"),)),
    ),
}
"""The panels of each row, for both Kvorum and stock etcd."""

KVORUM = {
    "Kvorum": (
        Panel("Pending large reads", (_by_member("kvorum_long_reads_pending"),)),
        Panel(
            "Buffered large-read responses",
            (_by_member("kvorum_long_reads_buffered_bytes"),),
            "bytes",
        ),
        Panel(
            "Time to certificate expiry",
            (
                (
                    "min by (instance) (kvorum_certificate_expiration_timestamp_seconds{JOB}) - "
                    "time()",
                    _MEMBER,
                ),
            ),
            "s",
        ),
    ),
}
"""Panels on metrics that only Kvorum members export."""

BACKUP = {
    "Backup": (
        Panel("Backup lag", (("kvorum_backup_lag_seconds", _MEMBER),), "s"),
        Panel(
            "Size of the latest full backup", (("kvorum_backup_full_size_bytes", _MEMBER),), "bytes"
        ),
        Panel(
            "Age of the latest full backup",
            (("time() - kvorum_backup_full_time_seconds", _MEMBER),),
            "s",
        ),
    ),
}
"""Panels on the metrics of the `kvorum backup` service."""


def dashboard_text(title: str, job: str) -> str:
    """Return the dashboard's JSON; `job` is a regular expression for the members' scrape jobs."""
    matching = json.dumps(job, ensure_ascii=False)
    document = {
        "title": title,
        "uid": "kvorum-etcd",
        "tags": ["etcd"],
        "schemaVersion": SCHEMA_VERSION,
        "editable": True,
        "refresh": "30s",
        "time": {"from": "now-3h", "to": "now"},
        "templating": {
            "list": [
                {"name": "datasource", "type": "datasource", "query": "prometheus"},
                {
                    "name": "job",
                    "label": "Cluster",
                    "type": "query",
                    "datasource": SOURCE,
                    "query": f"label_values(etcd_server_has_leader{{job=~{matching}}}, job)",
                    "refresh": 2,
                },
            ]
        },
        "panels": list(_layout(ETCD | KVORUM | BACKUP)),
    }
    return json.dumps(document, indent=1, ensure_ascii=False) + "\n"


def _layout(sections: dict[str, tuple[Panel, ...]]) -> Iterator[Json]:
    """Yield the rows and panels with their grid positions, filled left to right."""
    y = number = 0
    for heading, panels in sections.items():
        number += 1
        position = {"x": 0, "y": y, "w": COLUMNS, "h": 1}
        yield {"id": number, "type": "row", "title": heading, "gridPos": position, "panels": []}
        x, y = 0, y + 1
        for panel in panels:
            if x + panel.width > COLUMNS:
                x, y = 0, y + HEIGHT
            number += 1
            position = {"x": x, "y": y, "w": panel.width, "h": HEIGHT}
            yield {"id": number, "gridPos": position, **_panel(panel)}
            x += panel.width
        y += HEIGHT


def _panel(panel: Panel) -> Json:
    return {
        "type": panel.kind,
        "title": panel.title,
        "description": panel.text,
        "datasource": SOURCE,
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
        "targets": list(_targets(panel.queries)),
    }


def _targets(queries: Sequence[tuple[str, str]]) -> Iterator[Json]:
    for letter, (query, legend) in zip("ABCDEF", queries, strict=False):
        expr = query.replace("JOB", 'job="$job"')
        yield {"refId": letter, "datasource": SOURCE, "expr": expr, "legendFormat": legend}
