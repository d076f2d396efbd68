"""`kvorum deploy alerts.yaml` and `dashboard.json`."""

from __future__ import annotations

from kvorum.cli.kvorum.commands.deploy.flags import file_flags, hand_out
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.pflag import STRING
from kvorum.ops.deploy.alerts import alerts_text
from kvorum.ops.deploy.dashboard import dashboard_text

JOBS = ".*etcd.*"

_job_flag = flag(
    "job", STRING, JOBS, f'regular expression for the jobs that scrape members  [default: "{JOBS}"]'
)


@command(
    "alerts.yaml",
    "",
    "Alert rules for Prometheus",
    """\
They hold for members of Kvorum and of stock etcd. Each tells what helps.

  kvorum deploy alerts.yaml --file=/etc/prometheus
""",
    words_count=0,
)
@_job_flag
@file_flags
def alerts(call: Call) -> None:
    following = "name it below rule_files in prometheus.yml, and have Prometheus reload"
    hand_out(call, "alerts.yaml", alerts_text(call.text("job")), following=following)


@command(
    "dashboard.json",
    "",
    "A dashboard for Grafana",
    "Import it in Grafana, and choose the cluster there.",
    words_count=0,
)
@flag("title", STRING, "etcd", "its title  [default: etcd]")
@_job_flag
@file_flags
def dashboard(call: Call) -> None:
    text = dashboard_text(call.text("title"), call.text("job"))
    hand_out(call, "dashboard.json", text, following="import it in Grafana")
