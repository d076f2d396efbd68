"""What `helm template` makes of the chart."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest
import yaml

from kvorum import __version__
from kvorum.ops.deploy.alerts import alerts_text
from kvorum.ops.deploy.containerfile import release_image_name
from kvorum.ops.deploy.dashboard import dashboard_text
from kvorum.ops.pod.supervisor import REPLICAS_MAX
from kvorum.proto.versions import DEFAULT_SERVER_VERSION
from tests.runbook.transcript import DOCS, steps_of
from tests.stock import require_helm

CHART = DOCS.parent / "deploy/chart"
EVERYTHING = (
    "backup.enabled=true,backup.store=s3://b,backup.envSecret=s3,defrag.enabled=true,"
    "restore.store=s3://b,restore.envSecret=s3,monitoring.labels.release=prometheus,"
    "monitoring.podMonitor=true,monitoring.alerts=true,monitoring.dashboard=true"
)


def helm_template(*flags):
    command = [require_helm() / "helm", "template", "db", CHART, "--namespace=ns", *flags]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def objects(*flags):
    done = helm_template(*flags)
    assert done.returncode == 0, done.stderr
    documents = filter(None, yaml.safe_load_all(done.stdout))
    return {(one["kind"], one["metadata"]["name"]): one for one in documents}


def pod_template(*flags):
    return objects(*flags)["StatefulSet", "db"]["spec"]["template"]


def test_rendering_is_repeatable_and_has_no_secret():
    rendered = objects("--set", EVERYTHING)
    assert rendered == objects("--set", EVERYTHING, "--is-upgrade")
    assert "Secret" not in {kind for kind, _ in rendered}
    roles = [one for (kind, _), one in rendered.items() if kind == "Role"]
    assert len(roles) == 2
    assert all(rule["resourceNames"] for role in roles for rule in role["rules"])


def test_scaling_does_not_change_the_pods():
    assert pod_template() == pod_template(f"--set=replicaCount={REPLICAS_MAX}")


def test_versions_are_the_release_s():
    (container,) = pod_template()["spec"]["containers"]
    assert container["image"] == release_image_name(DEFAULT_SERVER_VERSION)
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["version"] == __version__


def test_large_number_in_a_values_file_stays_an_integer(tmp_path):
    (tmp_path / "values.yaml").write_text("config: {quota-backend-bytes: 8589934592}")
    (container,) = pod_template(f"--values={tmp_path}/values.yaml")["spec"]["containers"]
    assert {"name": "ETCD_QUOTA_BACKEND_BYTES", "value": "8589934592"} in container["env"]


@pytest.mark.parametrize("source", ["chart", "cert-manager"])
def test_name_that_yaml_takes_for_a_boolean_stays_a_string(source):
    values = f"{EVERYTHING},tls.source={source},tls.issuerRef.name=ca,fullnameOverride=off"
    rendered = objects("--set", values)
    assert ("StatefulSet", "off") in rendered
    assert not re.search(r"(?:[nN]ames?': \[?)False", repr(rendered))


def test_alerts_and_dashboard_are_those_of_kvorum_deploy():
    rendered = objects("--set", EVERYTHING)
    rule = rendered["PrometheusRule", "db"]
    alerts = alerts_text("ns/db").replace(".*kvorum-backup.*", "ns/db-backup")
    assert rule["spec"] == yaml.safe_load(alerts)
    assert rule["metadata"]["labels"]["release"] == "prometheus"
    assert {("PodMonitor", "db"), ("PodMonitor", "db-backup")} <= rendered.keys()
    dashboard = json.loads(rendered["ConfigMap", "db-dashboard"]["data"]["ns-db.json"])
    expected = json.loads(dashboard_text("etcd ns/db", "ns/db"))
    assert dashboard == expected | {"uid": dashboard["uid"]}


def test_cert_manager_issues_the_secrets_that_the_pods_mount():
    values = "tls.source=cert-manager,tls.issuerRef.name=ca,tls.extraHosts={10.1.1.1,db.example}"
    rendered = objects("--set", values)
    member, client = (rendered["Certificate", f"db-{one}"]["spec"] for one in ("member", "client"))
    volumes = rendered["StatefulSet", "db"]["spec"]["template"]["spec"]["volumes"]
    mounted = {one["secret"]["secretName"] for one in volumes if "secret" in one}
    assert mounted == {member["secretName"], client["secretName"]}
    assert {"*.db-headless.ns.svc.cluster.local", "db.example"} <= {*member["dnsNames"]}
    assert member["ipAddresses"] == ["127.0.0.1", "10.1.1.1"]
    assert "Job" not in {kind for kind, _ in rendered}


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ("replicaCount=2", "replicaCount"),
        (f"replicaCount={REPLICAS_MAX + 2}", "replicaCount"),
        ("replicas=3", "replicas"),
        ("tls.source=secrets", "memberSecret"),
        ("tls.source=cert-manager", "issuerRef"),
        ("persistence.size=8", "size"),
        ("autoCompaction.retention=1d", "retention"),
        ("backup.enabled=true", "store"),
        ("backup.enabled=true,backup.store=/tmp/lost-at-restart", "store"),
        ("backup.enabled=true,backup.store=/store", "backup.existingClaim"),
        ("restore.store=s3://b,restore.snapshot=/a", "restore.snapshot"),
        ("config.force-new-cluster=true", "config.force-new-cluster"),
        ("config.data-dir=/tmp", "config.data-dir"),
        ("config.DATA_DIR=/tmp", "config.DATA_DIR"),
        ("extraEnv[0].name=ETCD_FORCE_NEW_CLUSTER", "ETCD_FORCE_NEW_CLUSTER"),
        ("extraEnv[0].name=ETCD_DATA_DIR", "ETCD_DATA_DIR"),
        ("persistence.storageClass=-", "storageClass"),
        ("monitoring.alerts=true", "monitoring.podMonitor"),
        ("fullnameOverride=a.b", "fullnameOverride"),
    ],
)
def test_bad_value_is_rejected_by_name(values, named):
    done = helm_template("--set", values)
    assert done.returncode
    assert named in done.stderr.partition("Error")[2]


def test_scenarios_follow_every_section_of_the_page():
    scenarios = Path(__file__).with_name("test_scenarios.py").read_text()
    headings = {step.heading for step in steps_of((DOCS / "helm.md").read_text())}
    assert headings == set(re.findall(r'\.follow\("([^"]+)"\)', scenarios))
