"""What `helm template` makes of the chart."""

import json
import re
import shutil
from pathlib import Path

import pytest
import yaml

from kvorum import __version__
from kvorum.ops.backup.service.service import END_S_MAX, FINISH_S_MAX, LAST_FULL_S_MAX
from kvorum.ops.deploy.image_names import release_image_name
from kvorum.ops.deploy.monitoring import alerts_text, dashboard_text
from kvorum.ops.pod.release import REPLICAS_MAX
from kvorum.proto.versions import DEFAULT_SERVER_VERSION
from tests.support.chart.cluster import documented_steps, write_parent_chart
from tests.support.chart.templates import CHART, helm_template, objects, pods_of

EVERYTHING = (
    "backup.enabled=true,backup.store=s3://b,backup.envSecret=s3,defrag.enabled=true,"
    "restore.store=s3://b,restore.envSecret=s3,monitoring.labels.release=prometheus,"
    "monitoring.podMonitor=true,monitoring.alerts=true,monitoring.dashboard=true"
)


def pod_template(*flags):
    return objects(*flags)["StatefulSet", "db"]["spec"]["template"]


def test_rendering_is_repeatable_and_has_no_secret():
    rendered = objects("--set", EVERYTHING)
    assert rendered == objects("--set", EVERYTHING, "--is-upgrade")
    assert "Secret" not in {kind for kind, _ in rendered}
    roles = [one for (kind, _), one in rendered.items() if kind == "Role"]
    assert len(roles) == 2
    assert all(rule["resourceNames"] for role in roles for rule in role["rules"])


def identity(rendered):
    """What an upgrade must not change."""
    fields = ("selector", "serviceName", "volumeClaimTemplates", "podManagementPolicy")
    specs = {key: one.get("spec", {}) for key, one in rendered.items() if key[0] != "Job"}
    pods = pods_of(rendered)
    return (
        {key: [*map(spec.get, fields)] for key, spec in specs.items()},
        {kind: pod["spec"].get("serviceAccountName", "default") for kind, pod in pods.items()},
        re.findall(r"https://[^']*", repr(pods).replace("$(KVORUM_NAMESPACE)", "ns")),
    )


def test_values_of_0_4_0_keep_names_selectors_claims_urls_and_accounts(old_release, tmp_path):
    old = old_release / "deploy/chart"
    expected = identity(objects("--set", EVERYTHING, chart=old))
    reused = shutil.copytree(CHART, tmp_path / "reused")  # as `--reuse-values` sees the chart
    shutil.copy(old / "values.yaml", reused)
    parent = write_parent_chart(tmp_path / "app", CHART, "main")
    for chart, prefix in ((CHART, ""), (reused, ""), (parent, "main.")):
        values = prefix + EVERYTHING.replace(",", f",{prefix}")
        assert identity(objects("--set", values, chart=chart)) == expected


def test_two_subcharts_need_their_own_selectors_and_names(tmp_path):
    parent = write_parent_chart(tmp_path, CHART, "a", "b")
    for values in ("a.fullnameOverride=a", "a.nameOverride=a,a.fullnameOverride=db"):
        assert "own nameOverride" in helm_template("--set", values, chart=parent).stderr
    rendered = objects("--set=a.nameOverride=a", chart=parent)
    first, second = (rendered["Service", name]["spec"]["selector"] for name in ("db", "db-a"))
    assert first != second


def test_platform_values_reach_every_pod():
    rendered = objects(
        f"--set={EVERYTHING},podLabels.a=b,podAnnotations.a=b,tls.job.podAnnotations.a=job",
        "--set=global.imagePullSecrets[0]=x,global.imagePullSecrets[1].name=y",
        "--set=serviceAccount.annotations.a=reads,backup.serviceAccount.annotations.a=writes",
        "--set=extraVolumes[0].name=v,extraVolumeMounts[0].name=v,extraVolumeMounts[0].mountPath=/v",
        *(f"--set=podSecurityContext.{key}=null" for key in ("runAsUser", "runAsGroup", "fsGroup")),
    )
    for kind, pod in pods_of(rendered).items():
        spec, metadata = pod["spec"], pod["metadata"]
        assert metadata["labels"]["a"] == "b"
        assert metadata["annotations"] == {"a": "job" if kind == "Job" else "b"}
        assert spec["imagePullSecrets"] == [{"name": "x"}, {"name": "y"}]
        assert 1001 not in spec["securityContext"].values()
        assert ".ns.svc" not in repr(spec)
        if kind != "Job":
            assert rendered["ServiceAccount", spec["serviceAccountName"]]["metadata"]["annotations"]
            assert spec["volumes"][-1]["name"] == spec["containers"][0]["volumeMounts"][-1]["name"]


def test_credentials_are_in_no_command_line_and_not_in_the_member_s_environment():
    pods = pods_of(objects(f"--set={EVERYTHING},backup.extraArgs={{--user=root:a=b}}"))
    (backup,) = pods["Deployment"]["spec"]["containers"]
    assert "a=b" not in repr(backup["args"])
    assert {"name": "ETCDCTL_USER", "value": "root:a=b"} in backup["env"]
    assert "envFrom" not in repr(pods["StatefulSet"])


def test_backup_pod_names_its_account_in_both_fields():
    for values, name in (("", "default"), (",backup.serviceAccount.annotations.a=b", "db-backup")):
        spec = pods_of(objects(f"--set={EVERYTHING}{values}"))["Deployment"]["spec"]
        assert spec["serviceAccountName"] == spec["serviceAccount"] == name


def test_backup_pod_has_time_to_store_its_last_changes():
    spec = pods_of(objects(f"--set={EVERYTHING}"))["Deployment"]["spec"]
    assert spec["terminationGracePeriodSeconds"] > FINISH_S_MAX + LAST_FULL_S_MAX + END_S_MAX


def test_only_the_password_s_key_is_mounted_and_only_where_root_logs_in():
    values = f"--set={EVERYTHING},auth.rootPasswordSecret=shared,auth.rootPasswordKey=etcd"
    items = [{"key": "etcd", "path": "password"}]
    secret = {"secretName": "shared", "defaultMode": 0o440, "items": items}
    for kind, pod in pods_of(objects(values)).items():
        assert (secret in [one.get("secret") for one in pod["spec"]["volumes"]]) == (kind != "Job")
    own_login = pods_of(objects(values, "--set=backup.extraArgs={--user=a:b}"))["Deployment"]
    assert not re.search("shared|PASSWORD", repr(own_login))


def test_chart_has_no_symbolic_link():
    assert not [path for path in CHART.rglob("*") if path.is_symlink()]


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


def test_own_crl_is_loaded_only_if_named_and_where_certificates_are_required():
    def crl_variables(*flags):
        own = "--set=tls.source=secrets,tls.memberSecret=a,tls.clientSecret=b"
        (container,) = pod_template(own, *flags)["spec"]["containers"]
        return [one["name"] for one in container["env"] if "CRL" in one["name"]]

    named, password = "--set=tls.crlSecret=c", "tls.clientCertAuth=false,auth.rootPasswordSecret=p"
    assert crl_variables() == []
    assert crl_variables(named) == ["ETCD_CLIENT_CRL_FILE", "ETCD_PEER_CRL_FILE"]
    assert crl_variables(f"{named},{password}") == ["ETCD_PEER_CRL_FILE"]


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ("replicaCount=2", "replicaCount"),
        (f"replicaCount={REPLICAS_MAX + 2}", "replicaCount"),
        ("replicas=3", "replicas"),
        ("tls.source=secrets", "memberSecret"),
        ("tls.source=cert-manager", "issuerRef"),
        ("tls.crlSecret=a", "tls.crlSecret"),
        ("config.peer-crl-file=/a", "config.peer-crl-file"),
        ("extraEnv[0].name=ETCD_CLIENT_CRL_FILE", "ETCD_CLIENT_CRL_FILE"),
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
        ("tls.clientCertAuth=false", "auth.rootPasswordSecret"),
        ("auth.rootPasswordSecret=a,extraEnv[0].name=ETCDCTL_USER", "ETCDCTL_USER"),
        ("extraVolumeMounts[0].name=a,extraVolumeMounts[0].mountPath=/var/lib/etcd/data", "Mounts"),
        ("fullnameOverride=a.b", "fullnameOverride"),
    ],
)
def test_bad_value_is_rejected_by_name(values, named):
    done = helm_template("--set", values)
    assert done.returncode
    assert named in done.stderr.partition("Error")[2]


def test_scenarios_follow_every_section_of_the_page():
    files = map(Path(__file__).with_name, ("test_scenarios.py", "steps.py"))
    scenarios = "".join(file.read_text() for file in files)
    headings = {step.heading for step in documented_steps()}
    assert headings == set(re.findall(r'\.follow\("([^"]+)"', scenarios))
