"""The Prometheus alerting rules and the Grafana dashboard, from the files beside this module.

Their metrics are those of stock etcd 3.5, except for `kvorum_…`. Alert names are public interface.
"""

import json
from pathlib import Path
from typing import Final

from kvorum.golang.yaml import load_yaml
from kvorum.ops.deploy.pods import as_yaml

JOBS: Final = ".*etcd.*"
"""The files' regular expression for the jobs that scrape members."""


def alerts_text(job: str) -> str:
    """Return the rules file, with `job` in place of `JOBS`."""
    document = load_yaml(Path(__file__).with_name("alerts.yaml").read_bytes())
    for group in document["groups"]:
        for rule in group["rules"]:
            rule["expr"] = _with_job(rule["expr"], job)
    return as_yaml(document)


def dashboard_text(title: str, job: str) -> str:
    """Return the dashboard's JSON, with `job` in place of `JOBS`."""
    document = json.loads(Path(__file__).with_name("dashboard.json").read_bytes())
    for variable in document["templating"]["list"]:
        variable["query"] = _with_job(variable["query"], job)
    return json.dumps(document | {"title": title}, indent=1, ensure_ascii=False) + "\n"


def _with_job(query: str, job: str) -> str:
    return query.replace(f'"{JOBS}"', json.dumps(job, ensure_ascii=False))
