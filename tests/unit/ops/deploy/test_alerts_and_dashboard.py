"""Alert rules and the dashboard, read by the tool of Prometheus.

That members have the metrics is shown in tests/runbook/test_deployment.py.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from shutil import which
from typing import Any

import pytest
import yaml

from kvorum.ops.deploy.monitoring import alerts_text, dashboard_text
from tests.support.programs import run_program

PROMTOOL = which("promtool")
MINUTES = 70
"""More than any alert waits."""
GROUPS = yaml.safe_load(alerts_text("etcd"))["groups"]
ALERTS = [rule["alert"] for group in GROUPS for rule in group["rules"]]

Series = dict[str, str]

JOB = 'job="etcd"'
"""Takes the name of each scene."""
UP = {f'up{{{JOB}, instance="m{number}"}}': "1+0" for number in range(5)}
ONE = f'{{{JOB}, instance="m0"}}'
ALARM = f'etcd_debugging_server_alarms{{{JOB}, instance="m0", alarm_type="NOSPACE"}}'
"""Stock etcd keeps the series at 0 once the alarm is disarmed."""


def slow(metric: str, labels: str = "") -> Series:
    """A histogram of which each sample was between half a second and a second."""
    labels = f'{JOB}, instance="m0"{labels}'
    counts = {"0.5": "0+0", "1": "0+10", "+Inf": "0+10"}
    return {f'{metric}_bucket{{{labels}, le="{le}"}}': count for le, count in counts.items()}


WELL: Series = {
    **UP,
    f"etcd_server_has_leader{ONE}": "1+0",
    ALARM: "0+0",
    f"etcd_server_leader_changes_seen_total{ONE}": "1+0",
    f"etcd_server_proposals_failed_total{ONE}": "3+0",
    f"etcd_server_heartbeat_send_failures_total{ONE}": "0+0",
    f"etcd_mvcc_db_total_size_in_bytes{ONE}": "1000000000+0",
    f"etcd_mvcc_db_total_size_in_use_in_bytes{ONE}": "900000000+0",
    f"etcd_server_quota_backend_bytes{ONE}": "2000000000+0",
    f"kvorum_server_compiled{ONE}": "0+0",
    f"process_cpu_seconds_total{ONE}": "0+40",
    f'process_cpu_seconds_total{{{JOB}, instance="m1"}}': "0+200",  # stock, on several cores
    f"kvorum_event_loop_stall_seconds_sum{ONE}": "0+1",
    f"process_open_fds{ONE}": "50+0",
    f"process_max_fds{ONE}": "1000+0",
    f"kvorum_certificate_expiration_timestamp_seconds{ONE}": f"{90 * 86400}+0",
    f"kvorum_tls_reload_failed{ONE}": "0+0",
    f"kvorum_db_last_repair_timestamp_seconds{ONE}": "0+0",
    f"kvorum_long_reads_rejected_total{ONE}": "7+0",
    f"kvorum_backup_healthy{ONE}": "1+0",
    f"kvorum_backup_stores_differ{ONE}": "0+0",
    f"kvorum_backup_full_due_time_seconds{ONE}": "0+60",
    f"kvorum_backup_gaps_total{ONE}": "2+0",
}

GOES_WRONG: dict[str, Series] = {
    "EtcdMemberDown": {f'up{{{JOB}, instance="m4"}}': "0+0"},
    "EtcdMajorityAtRisk EtcdMemberDown": {
        f'up{{{JOB}, instance="m3"}}': "0+0",
        f'up{{{JOB}, instance="m4"}}': "0+0",
    },
    "EtcdNoLeader": {f"etcd_server_has_leader{ONE}": "0+0"},
    "EtcdAlarmActive": {ALARM: "1+0"},
    "KvorumDatabaseDamaged": {f"kvorum_db_damaged{ONE}": "1+0"},
    "KvorumDatabaseRepaired": {f"kvorum_db_last_repair_timestamp_seconds{ONE}": "60+0"},
    "": {f"kvorum_db_damaged{ONE}": "1+0", f"kvorum_db_repairing{ONE}": "1+0"},
    "EtcdLeaderChangesOften": {f"etcd_server_leader_changes_seen_total{ONE}": "0+1"},
    "EtcdProposalsFail": {f"etcd_server_proposals_failed_total{ONE}": "0+1"},
    "EtcdHeartbeatsLate": {f"etcd_server_heartbeat_send_failures_total{ONE}": "0+1"},
    "EtcdLogDiskSlow": slow("etcd_disk_wal_fsync_duration_seconds"),
    "EtcdDatabaseDiskSlow": slow("etcd_disk_backend_commit_duration_seconds"),
    "EtcdMembersFarApart": slow("etcd_network_peer_round_trip_time_seconds", ', To="8e9e05c5"'),
    "EtcdDatabaseNearlyFull": {f"etcd_mvcc_db_total_size_in_bytes{ONE}": "1700000000+0"},
    "EtcdDatabaseFullSoon": {f"etcd_mvcc_db_total_size_in_use_in_bytes{ONE}": "500000000+2000000"},
    "EtcdDatabaseMostlyFree": {f"etcd_mvcc_db_total_size_in_use_in_bytes{ONE}": "400000000+0"},
    "EtcdFilesRunOut": {f"process_open_fds{ONE}": "900+0"},
    "KvorumCertificateEnds": {
        f"kvorum_certificate_expiration_timestamp_seconds{ONE}": f"{9 * 86400}+0"
    },
    "KvorumTlsReloadFailed": {f"kvorum_tls_reload_failed{ONE}": "1+0"},
    "KvorumMemberOverloaded": {f"process_cpu_seconds_total{ONE}": "0+58"},
    "KvorumMemberOverloaded ": {f"kvorum_event_loop_stall_seconds_sum{ONE}": "0+47"},
    "KvorumRefusesLargeReads": {f"kvorum_long_reads_rejected_total{ONE}": "0+1"},
    "KvorumBackupLate": {f"kvorum_backup_healthy{ONE}": "0+0"},
    "KvorumBackupStoresDiffer": {f"kvorum_backup_stores_differ{ONE}": "1+0"},
    "KvorumBackupDown": {f"kvorum_backup_healthy{ONE}": "1 1 stale _"},
    "KvorumFullBackupOverdue": {f"kvorum_backup_full_due_time_seconds{ONE}": "60+0"},
    "KvorumBackupGap": {f"kvorum_backup_gaps_total{ONE}": "0x30 1+0"},
}
"""Alerts that must fire → what makes them."""


def promtool(*words: str | Path) -> None:
    if PROMTOOL is None:
        pytest.skip("no promtool")
    done = run_program(PROMTOOL, *words)
    assert done.returncode == 0, done.stdout + done.stderr


def play(directory: Path, jobs: str, scene: dict[str, Any]) -> None:
    (directory / "alerts.yaml").write_text(alerts_text(jobs))
    tests = directory / "tests.yaml"
    tests.write_text(yaml.safe_dump({"rule_files": ["alerts.yaml"], "tests": [scene]}))
    promtool("test", "rules", tests)


@pytest.mark.integration
def test_each_alert_fires_only_for_its_cause(tmp_path: Path) -> None:
    """Each cause has a cluster of its own, which is well but for that; one is quite well."""
    assert {name for names in GOES_WRONG for name in names.split()} == set(ALERTS)
    series, fired = [], []
    for number, (alerts, changes) in enumerate([("", {}), *GOES_WRONG.items()]):
        job = f'job="etcd-{number}"'
        for name, values in (WELL | changes).items():
            series.append({"series": name.replace(JOB, job), "values": f"{values}x{MINUTES}"})
        fired += [
            {"labels": f'{{alertname="{name}", {job}}}', "value": 1} for name in alerts.split()
        ]
    query = 'group by (alertname, job) (ALERTS{alertstate="firing"})'
    expected = {"expr": query, "eval_time": f"{MINUTES}m", "exp_samples": fired}
    scene = {"interval": "1m", "input_series": series, "promql_expr_test": [expected]}
    play(tmp_path, ".*etcd.*", scene)


@pytest.mark.integration
def test_backup_alerts_follow_services_that_die_move_or_start(tmp_path: Path) -> None:
    alive, dead, new = "1x70", "1x10 stale", "_x40 1x30"
    targets = {
        ("kvorum-backup", "never-started"): {"up": "0x70"},
        ("shared", "dead"): {"up": "1x10 0x60", "kvorum_backup_healthy": dead},
        ("shared", "alive"): {"up": alive, "kvorum_backup_healthy": alive},
        ("moved", "old"): {"up": dead, "kvorum_backup_healthy": dead},
        ("moved", "new"): {"up": new, "kvorum_backup_healthy": new},
        ("starting", "gap"): {"kvorum_backup_gaps_total": new},
        ("starting", "no-full-yet"): {"kvorum_backup_full_due_time_seconds": "0x70"},
        ("other", "no-backup"): {"up": "0x70"},
    }
    series = [
        {"series": f'{metric}{{job="{job}", instance="{instance}"}}', "values": values}
        for (job, instance), metrics in targets.items()
        for metric, values in metrics.items()
    ]
    fired = [
        {"labels": f'{{alertname="KvorumBackup{name}", instance="{instance}"}}', "value": 1}
        for name, instance in (("Down", "never-started"), ("Down", "dead"), ("Gap", "gap"))
    ]
    query = 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
    expected = {"expr": query, "eval_time": "70m", "exp_samples": fired}
    scene = {"interval": "1m", "input_series": series, "promql_expr_test": [expected]}
    play(tmp_path, ".*etcd.*", scene)


@pytest.mark.integration
def test_alert_annotations_give_cause_and_remediation(tmp_path: Path) -> None:
    alert: dict[str, Any] = {
        "eval_time": "1h",
        "alertname": "EtcdDatabaseNearlyFull",
        "exp_alerts": [
            {
                "exp_labels": {"severity": "critical", "job": "db-etcd", "instance": "m0"},
                "exp_annotations": {
                    "summary": "The database of m0 uses 85% of its quota. At 100% the cluster"
                    " rejects writes (NOSPACE).",
                    "description": "`kvorum defrag --cluster` reclaims space, and with"
                    " --compaction also discards the history; `kvorum keys top` shows the"
                    " largest prefixes.",
                },
            }
        ],
    }
    labels = '{job="db-etcd", instance="m0"}'
    series = [
        {"series": f"etcd_mvcc_db_total_size_in_bytes{labels}", "values": "85x60"},
        {"series": f"etcd_server_quota_backend_bytes{labels}", "values": "100x60"},
    ]
    scene = {"interval": "1m", "input_series": series, "alert_rule_test": [alert]}
    play(tmp_path, "db-[a-z]+", scene)


@pytest.mark.integration
def test_dashboard_queries_pass_promtool(tmp_path: Path) -> None:
    dashboard = json.loads(dashboard_text("etcd", "db-\\d+"))
    variable = dashboard["templating"]["list"][1]["query"]
    assert variable == r'label_values(etcd_server_has_leader{job=~"db-\\d+"}, job)'
    queries = [
        target["expr"].replace("$__rate_interval", "5m")
        for panel in dashboard["panels"]
        for target in panel.get("targets", [])
    ]
    assert len(queries) > 30
    assert not [one for one in queries if "JOB" in one]
    rules = [{"record": f"panel:{number}", "expr": one} for number, one in enumerate(queries)]
    file = tmp_path / "rules.yaml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", file)


@pytest.mark.integration
def test_dashboard_matches_grafana_schema() -> None:
    """Its own classes read the dashboard, and lose nothing when they write it again."""
    pytest.importorskip("grafana_foundation_sdk", reason="no grafana-foundation-sdk")
    from grafana_foundation_sdk.cog import encoder, plugins  # noqa: PLC0415
    from grafana_foundation_sdk.models.dashboard import Dashboard  # noqa: PLC0415

    plugins.register_default_plugins()

    def lost_by_grafana(dashboard: dict[str, Any]) -> list[str]:
        read = Dashboard.from_json(dashboard)
        return list(lost(dashboard, json.loads(encoder.JSONEncoder().encode(read)), ""))

    dashboard = json.loads(dashboard_text("etcd", ".*"))
    assert not lost_by_grafana(dashboard)
    dashboard["panels"][1]["no such field"] = 1
    assert lost_by_grafana(dashboard) == ["/panels/1/no such field"]


def lost(given: Any, kept: Any, place: str) -> Iterator[str]:
    """Where `kept` lacks something that was given, or has something else there."""
    if isinstance(given, dict | list):
        parts = given.items() if isinstance(given, dict) else enumerate(given)
        for name, value in parts:
            if isinstance(kept, dict) and name not in kept:
                yield f"{place}/{name}"
            else:
                yield from lost(value, kept[name], f"{place}/{name}")
    elif given != kept:
        yield place


def test_dashboard_panels_do_not_overlap() -> None:
    taken: set[tuple[int, int]] = set()
    for panel in json.loads(dashboard_text("etcd", ".*"))["panels"]:
        place = panel["gridPos"]
        assert place["x"] + place["w"] <= 24
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert not cells & taken, panel["title"]
        taken |= cells
