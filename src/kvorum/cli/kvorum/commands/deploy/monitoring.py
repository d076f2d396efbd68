"""`kvorum deploy alerts.yaml` and `dashboard.json`."""

from kvorum.cli.kvorum.commands.deploy.flags import emit_file, file_flags
from kvorum.cli.kvorum.root import DEPLOY
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.pflag import STRING
from kvorum.ops.deploy.monitoring import JOBS, alerts_text, dashboard_text

_job_flag = flag(
    "job",
    STRING,
    JOBS,
    f'regular expression for the Prometheus jobs that scrape members  [default: "{JOBS}"]',
)


@DEPLOY.command(
    "alerts.yaml",
    "",
    """\
The rules cover Kvorum and stock etcd members. Each description gives a remediation.

  kvorum deploy alerts.yaml --file=/etc/prometheus
""",
    args_count=0,
)
@_job_flag
@file_flags
def alerts(call: Context) -> None:
    following = "add it to rule_files in prometheus.yml and reload Prometheus"
    emit_file(call, "alerts.yaml", alerts_text(call.get_str("job")), following=following)


@DEPLOY.command(
    "dashboard.json", "", "Import it into Grafana and select the cluster there.", args_count=0
)
@flag("title", STRING, "etcd", "the dashboard's title  [default: etcd]")
@_job_flag
@file_flags
def dashboard(call: Context) -> None:
    text = dashboard_text(call.get_str("title"), call.get_str("job"))
    emit_file(call, "dashboard.json", text, following="import it in Grafana")
