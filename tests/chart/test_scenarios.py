"""docs/operate/helm/, and the failures that the chart must survive, under steady writes.

The times that are printed (`pytest -rP`) are the page's figures. No test depends on them.
"""

import compileall
import itertools
import json
import time
from contextlib import closing
from pathlib import Path

import pytest

from kvorum import __version__
from tests.chart.steps import (
    ROLLOUT,
    UPGRADE,
    Writes,
    are_connected,
    assert_no_forced_restart,
    back_up,
    changed,
    copy_namespace,
    create_backup_claim,
    is_unrouted,
    kill,
    lose_volumes,
    revision,
    scale,
    voters,
    wait_until_whole,
)
from tests.support.chart.cluster import Operator, start_kubernetes, write_parent_chart
from tests.support.stock import require_stock

BACKUP = "backup.enabled=true,backup.store=/store,backup.existingClaim=backups"
BACKUP_ROLLOUT = "kubectl rollout status deployment/etcd-backup"
# What the model of tests/unit/ops/pod/ assumes of the API server, and what RBAC must deny.
FORBIDDEN_WRITES = """
import re
from kvorum.ops.pod.kubernetes import OperationError, write
for target in ("ConfigMap,etcd-cluster,", "ConfigMap,etcd-cluster,1", "ConfigMap,b,", "Secret,b,"):
    try:
        write(*target.split(","), {"cluster-id": "0000", "replaced": "", "empty": "0000"})
    except OperationError as error:
        print(re.search("conflict|modified|forbidden", str(error))[0])
"""
PASSWORD = "-open: sesame"
with_default_values = pytest.mark.parametrize("operator", ["mtls"], indirect=True)
_numbers = itertools.count()


@pytest.fixture(scope="module")
def kubelet(tmp_path_factory):
    with start_kubernetes(tmp_path_factory.mktemp("kubernetes")) as kubelet:
        yield kubelet


@pytest.fixture(params=["mtls", pytest.param("password", marks=pytest.mark.extended)])
def operator(kubelet, request):
    with closing(Operator(kubelet, f"test{next(_numbers)}")) as operator:
        if request.param == "password":
            operator.use_password(PASSWORD)
        yield operator
    assert not kubelet.errors
    assert not [pod.name for pod in operator.pods if PASSWORD in pod.log or "Traceback" in pod.log]


@pytest.mark.extended
def test_install_and_replace_a_lost_volume(operator):
    operator.follow("Install")
    operator.follow("Connect")
    before, writes = voters(operator), Writes(operator)
    operator.follow("Replace a lost volume")
    assert changed(before, voters(operator)) == {"etcd-1"}
    writes.assert_kept()
    assert_no_forced_restart(operator)
    errors = operator.run(f"kubectl exec etcd-0 -- python -c '{FORBIDDEN_WRITES}'")
    assert errors.split() == ["conflict", "modified", "forbidden", "forbidden"]


@pytest.mark.extended
def test_each_volume_lost_in_turn_is_replaced(operator):
    operator.follow("Install")
    writes = Writes(operator)
    for ordinal in range(3):
        before, started_s = voters(operator), time.monotonic()
        lose_volumes(operator, ordinal)
        wait_until_whole(operator)
        print(f"FIGURE: etcd-{ordinal} is a ready voter after {time.monotonic() - started_s:.0f} s")
        assert changed(before, voters(operator)) == {f"etcd-{ordinal}"}
        writes.assert_kept()


@pytest.mark.extended
def test_rolling_update_and_drain_fail_no_write_and_change_no_member(operator, monkeypatch):
    operator.follow("Install")
    secrets = "kubectl get secrets etcd-ca etcd-member etcd-client --output=yaml | sha256sum"
    before, certificates, writes = voters(operator), operator.run(secrets), Writes(operator)
    # DNS lags behind a Pod's new address. A leader that has not reached either of the new Pods yet
    # cannot transfer the leadership, and the election may fail a write (operate/helm/upgrade.md).
    monkeypatch.setattr(operator.kubelet, "readiness_gate", lambda: are_connected(operator))
    # kube-proxy lags too, and each dial that it sends to a Pod that is gone has to time out.
    operator.wait(lambda: not is_unrouted(operator.pod("etcd-0")))
    monkeypatch.setattr(operator.kubelet, "teardown_gate", is_unrouted)
    operator.wait(lambda: are_connected(operator))
    old_pods = [operator.pod(f"etcd-{ordinal}") for ordinal in range(3)]
    operator.follow("Upgrade a release")
    assert any("leadership transfer finished" in pod.log for pod in old_pods)
    assert '"quota-backend-bytes":4294967296' in operator.pod("etcd-0").log

    def evict(name):
        path = f"/api/v1/namespaces/{operator.namespace}/pods/{name}/eviction"
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        with operator.plane.open("POST", path, body) as response:
            return response.status

    for ordinal in range(3):
        old = operator.pod(name := f"etcd-{ordinal}")
        operator.wait(lambda name=name: evict(name) == 201)
        assert evict(f"etcd-{(ordinal + 1) % 3}") == 429  # the disruption budget
        operator.wait(lambda old=old: operator.pod(old.name) is not old)
        wait_until_whole(operator)
    writes.assert_kept()
    print(f"FIGURE: {len(writes.outcomes('failed'))} of the writes failed")
    assert not writes.outcomes("failed")
    assert (voters(operator), operator.run(secrets)) == (before, certificates)
    assert_no_forced_restart(operator)


@pytest.mark.extended
def test_scaling_from_1_to_3_to_5_to_3(operator):
    operator.run(f"helm install etcd deploy/chart --set replicaCount=1 && {ROLLOUT}")
    before, writes = voters(operator), Writes(operator)
    scale(operator, 3)
    operator.follow("Scale a release")
    writes.assert_kept()
    assert changed(before, voters(operator)) == {"etcd-1", "etcd-2"}
    assert [pod.name for pod in operator.pods].count("etcd-0") == 1
    assert_no_forced_restart(operator)


@pytest.mark.extended
def test_scaling_to_1_away_from_the_leader_and_back_onto_old_claims(operator):
    operator.follow("Install")
    before, writes = voters(operator), Writes(operator)
    domain = f"etcd-headless.{operator.namespace}.svc.cluster.local"
    urls = ",".join(f"https://etcd-{ordinal}.{domain}:2379" for ordinal in range(3))  # any may lead
    etcdctl = f"kubectl exec etcd-0 -- env ETCDCTL_ENDPOINTS={urls} etcdctl"
    operator.wait(lambda: are_connected(operator))
    operator.run(f"{etcdctl} move-leader {before['etcd-2']:x}")
    scale(operator, 1)
    writes.assert_kept(1)
    scale(operator, 3)
    writes.assert_kept()
    assert changed(before, voters(operator)) == {"etcd-1", "etcd-2"}
    assert_no_forced_restart(operator)


@pytest.mark.extended
def test_restarts_a_deleted_record_and_a_reinstall_keep_the_cluster(operator):
    operator.follow("Install")
    before, writes = voters(operator), Writes(operator)
    kill(operator, *(operator.pod(f"etcd-{ordinal}") for ordinal in range(3)))
    wait_until_whole(operator)
    writes.assert_kept()
    assert voters(operator) == before

    operator.follow("Uninstall", slice(1))
    operator.run("kubectl wait --for=delete pod/etcd-{0..2} --timeout=3m")
    operator.run("kubectl delete configmap/etcd-cluster pvc/data-etcd-0")
    operator.follow("Install")
    writes.assert_kept()
    assert changed(before, voters(operator)) == {"etcd-0"}


@pytest.mark.extended
def test_two_lost_volumes_wait_for_the_recovery(operator):
    operator.follow("Install")
    before, writes = voters(operator), Writes(operator)
    lose_volumes(operator, 0, 1)
    kill(operator, operator.pod("etcd-2"))  # a survivor that starts without a quorum
    for name in ("etcd-0", "etcd-1", "etcd-2"):
        operator.wait_for_log(name, "waiting for a quorum")
    operator.follow("Find out why a Pod is not ready")
    operator.follow("Recover from a lost quorum")
    assert changed(before, voters(operator)) == before.keys()
    assert 10**13 < revision(operator) < 10**14
    writes.wait()
    operator.run("kubectl exec etcd-2 -- test -d /var/lib/etcd/previous/member")
    assert not any(pod.restarts for pod in operator.pods)


@pytest.mark.extended
def test_copy_from_before_the_cluster_grew_stays_out_of_it(operator):
    operator.run(f"helm install etcd deploy/chart --set replicaCount=1 && {ROLLOUT}")
    in_volume = "kubectl exec etcd-0 -- sh -c 'cd /var/lib/etcd && {}'".format
    operator.run(in_volume("cp -a data copy"))
    scale(operator, 3)
    writes = Writes(operator)
    has_peers = "kubectl get configmap etcd-cluster --output=jsonpath={.data.has-peers}"
    operator.wait(lambda: operator.run(has_peers) == "1")
    operator.run(in_volume("mv data newer && mv copy data"))
    kill(operator, operator.pod("etcd-0"))
    operator.wait_for_log("etcd-0", "not starting: the data is an old copy")
    assert "starting the member" not in operator.pod("etcd-0").log
    lose_volumes(operator, 0)
    wait_until_whole(operator)
    writes.assert_kept()


@pytest.mark.extended
def test_all_volumes_lost_wait_for_the_restore(operator):
    operator.follow("Install")
    back_up(operator)
    writes = Writes(operator)
    lose_volumes(operator, 0, 1, 2)
    for name in ("etcd-0", "etcd-1", "etcd-2"):
        operator.wait_for_log(name, "waiting for a quorum; this volume is empty")
        assert not operator.run(f"kubectl exec {name} -- ls /var/lib/etcd")
    operator.follow("Recover from the loss of all volumes", slice(0, 3, 2))  # the record first
    operator.wait_for_log("etcd-0", "values have changed.* delete pod etcd-0")
    operator.follow("Recover from the loss of all volumes", slice(1, 2))
    operator.follow("Recover from the loss of all volumes", slice(3, None))
    writes.wait()


@pytest.mark.extended
def test_backup_is_restored_into_a_new_release(operator):
    operator.follow("Install")
    back_up(operator)
    operator.follow("Restore into a new release")
    assert voters(operator)["cluster"] != voters(operator, "restored-0")["cluster"]
    operator.follow("Uninstall")
    assert "data-etcd" not in operator.run("kubectl get pvc")


@pytest.mark.extended
def test_copy_of_the_namespace_waits_and_then_runs_on_its_own(operator):
    operator.follow("Install")
    before = voters(operator)
    back_up(operator)
    with closing(Operator(operator.kubelet, f"{operator.namespace}-drill")) as drill:
        copy_namespace(operator, drill, {"data-etcd-0", "data-etcd-1"})
        writes = Writes(operator)
        drill.wait_for_log("etcd-0", "not starting: the data is of another Pod or namespace")
        drill.wait_for_log("etcd-2", "waiting for a quorum")
        drill.wait(lambda: any("this Pod is a copy" in pod.log for pod in drill.pods))
        assert not any("starting the member" in pod.log for pod in drill.pods)
        drill.follow("Run a copy of the namespace")
        assert changed(before, voters(drill)) == before.keys()
    writes.assert_kept()
    assert voters(operator) == before


@pytest.mark.extended
@with_default_values
@pytest.mark.parametrize("alias", [None, "", "main"], ids=["release", "subchart", "alias"])
def test_upgrade_from_0_4_0_keeps_the_cluster(operator, old_release, alias):
    compileall.compile_dir(old_release / "src", quiet=1)
    operator.kubelet.sources["0.4.0"] = old_release / "src"
    old, new = old_release / "deploy/chart", operator.home / "deploy/chart"
    if alias is not None:
        old = write_parent_chart(operator.home / "old", old, alias)
        new = write_parent_chart(operator.home / "new", new, alias)
    operator.run(f"helm install etcd {old} && {ROLLOUT}")
    before, writes = voters(operator), Writes(operator)
    operator.run(f"helm upgrade etcd {new} && {ROLLOUT}")
    wait_until_whole(operator)
    assert __version__ in operator.run("kubectl exec etcd-0 -- kvorum --version")
    writes.assert_kept()
    assert voters(operator) == before
    assert_no_forced_restart(operator)


@pytest.mark.extended
def test_upgrade_from_0_5_0_keeps_the_cluster(operator, release_0_5_0):
    compileall.compile_dir(release_0_5_0 / "src", quiet=1)
    operator.kubelet.sources["0.5.0"] = release_0_5_0 / "src"
    old = release_0_5_0 / "deploy/chart"
    values = f"--set={BACKUP}"
    if operator.password:
        values += ",auth.rootPasswordSecret=root,tls.clientCertAuth=false"
    create_backup_claim(operator)
    operator.run(f"helm install etcd {old} {values} && {ROLLOUT}")
    before, writes = voters(operator), Writes(operator)
    operator.run(f"helm upgrade etcd deploy/chart {values} && {ROLLOUT} && {BACKUP_ROLLOUT}")
    wait_until_whole(operator)
    assert __version__ in operator.run("kubectl exec etcd-0 -- kvorum --version")
    writes.assert_kept()
    assert voters(operator) == before
    assert not [pod.name for pod in operator.pods if pod.restarts]
    # The chart of 0.5.0 gives its backup Pod less time than the service may need to stop.
    killed = [pod for pod in operator.pods if pod.was_killed]
    assert not [pod.log for pod in killed if "backup" not in pod.name or pod.grace_s > 30]


@pytest.mark.extended
@with_default_values
@pytest.mark.parametrize("server_side", ["true", "false"])
def test_backup_account_exists_after_upgrades_and_rollbacks(operator, release_0_5_0, server_side):
    plain = f"--set={BACKUP},replicaCount=0,tls.source=none"  # without its claim, no Pod starts
    annotated = f"{plain},backup.serviceAccount.annotations.role=writer"
    old = release_0_5_0 / "deploy/chart"
    account = "kubectl get deployment etcd-backup --output=jsonpath={..spec.serviceAccountName}"
    for command, expected in (
        (f"install etcd {old} {plain}", "default"),
        (f"upgrade etcd {old} {annotated}", "etcd-backup"),
        (f"upgrade etcd deploy/chart {plain}", "default"),
        ("rollback etcd", "etcd-backup"),
        (f"upgrade etcd deploy/chart {annotated}", "etcd-backup"),
        (f"upgrade etcd deploy/chart {plain}", "default"),
        ("rollback etcd", "etcd-backup"),
        ("rollback etcd 1", "default"),
    ):
        operator.run(f"helm {command} --server-side={server_side}")
        assert (operator.run(account) or "default") == expected, command


@pytest.mark.extended
@pytest.mark.parametrize("operator", ["password"], indirect=True)
def test_changed_password_backs_up_and_scales_down_without_a_restart(operator):
    operator.follow("Install")
    back_up(operator)
    service = operator.pods[-1]
    operator.run("echo new | kubectl exec -i etcd-0 -- etcdctl user passwd root --interactive=0")
    operator.wait_for_log("etcd-0", "cannot log in")
    operator.run("""kubectl patch secret root --patch '{"stringData": {"password": "new"}}'""")
    for pod in (service, *(operator.pod(f"etcd-{ordinal}") for ordinal in range(3))):
        pod.prepare_volumes()
    operator.wait_for_log(service.name, "(?s)new root password.*stored 0")
    operator.run(f"{UPGRADE} --set replicaCount=1")
    operator.run("kubectl wait --for=delete pod/etcd-{1,2} --timeout=3m")
    operator.run("kubectl exec etcd-0 -- env ETCDCTL_PASSWORD=new etcdctl put greeting again")
    operator.run(BACKUP_ROLLOUT)
    assert_no_forced_restart(operator)


@pytest.mark.extended
@with_default_values
def test_restore_after_a_drill_in_the_live_store_waits_for_a_choice(operator):
    values = "replicaCount=1,tls.source=none,restore.existingClaim=backups"
    create_backup_claim(operator)
    operator.run(f"helm install etcd deploy/chart --set {values},{BACKUP} && {BACKUP_ROLLOUT}")
    operator.run(f"helm install drill deploy/chart --set {values},{BACKUP},restore.store=/store")
    operator.run("kubectl rollout status deployment/drill-backup && helm uninstall drill")
    operator.run("kubectl exec etcd-0 -- etcdctl put greeting live")

    def live_backup():
        listing = "kubectl exec etcd-0 -- kvorum backup --list --store=/store --output=json"
        return json.loads(operator.run(listing))["backups"][0]

    operator.wait(lambda: live_backup()["segments"])
    operator.env["LINEAGE"] = live_backup()["lineage"]
    lose_volumes(operator, 0)
    operator.follow("Recover from the loss of all volumes", slice(3))
    operator.wait_for_log("etcd-0", r"will try again: .*restore\.extraArgs")
    operator.follow("Choose what to restore")
    operator.run(ROLLOUT)
    assert "live" in operator.run("kubectl exec etcd-0 -- etcdctl get greeting")
    assert "--lineage" not in operator.run("helm get manifest etcd")


def install_bitnami(operator, version, *, has_defaults):
    chart, stock = Path(__file__).with_name("bitnami"), require_stock(version).resolve()
    values = f"bin={stock},usePasswordFiles={has_defaults},allowExternal={has_defaults}"
    operator.run(f"helm install old {chart} --set {values}")
    for ordinal in range(3):
        operator.wait_for_log(f"old-etcd-{ordinal}", "ready to serve client requests")
    members = voters(operator, "old-etcd-0")
    for words in ("put greeting hello", "user add root:secret", "auth enable"):
        operator.run(f"kubectl exec old-etcd-0 -- etcdctl {words}")
    operator.follow("Carry over Bitnami's settings")
    return members


def assert_settings_carried_over(operator, name, *, has_defaults):
    names = "ETCD_QUOTA_BACKEND_BYTES ETCD_AUTO_COMPACTION_{MODE,RETENTION}"
    settings = operator.run(f"kubectl exec {name}-0 -- printenv {names}")
    assert settings.split() == ["4294967296", "revision", "1000"]
    clients = operator.run(f"kubectl get networkpolicy {name} -o jsonpath={{.spec.ingress[1]}}")
    assert ("namespaceSelector" in clients) == has_defaults
    assert ("old-etcd-client" in clients) != has_defaults


@pytest.mark.extended
def test_snapshot_of_stock_etcd_with_rbac_is_moved(operator):
    install_bitnami(operator, "3.5", has_defaults=not operator.password)
    operator.follow("Take a snapshot of a Bitnami release")
    operator.follow("Move from Bitnami's chart")
    assert_settings_carried_over(operator, "etcd", has_defaults=not operator.password)
    assert "Status: true" in operator.run("kubectl exec etcd-1 -- etcdctl auth status")


@pytest.mark.extended
@with_default_values
@pytest.mark.parametrize("version", ["3.5", "3.6"])
def test_claims_of_stock_etcd_with_rbac_are_taken_over(operator, version):
    before = install_bitnami(operator, version, has_defaults=version == "3.6")
    operator.follow("Move from Bitnami's chart in place")
    assert_settings_carried_over(operator, "old-etcd", has_defaults=version == "3.6")
    assert voters(operator, "old-etcd-0") == before
    lose_volumes(operator, 1, name="old-etcd")
    operator.wait_for_log("old-etcd-1", "the member votes")
    assert changed(before, voters(operator, "old-etcd-0")) == {"old-etcd-1"}


@pytest.mark.extended
@with_default_values
def test_every_member_of_a_new_cluster_requires_the_password(operator):
    operator.follow("Require a password")
    get = "env -u ETCDCTL_USER -u ETCDCTL_PASSWORD etcdctl get --consistency=s greeting"
    for ordinal in range(3):
        assert "name is empty" in operator.attempt(f"kubectl exec etcd-{ordinal} -- {get}").stdout


@pytest.mark.extended
@with_default_values
def test_tls_corrects_the_url_and_certificates_stay_until_auth_is_on(operator):
    operator.run(f"helm install etcd deploy/chart --set replicaCount=1,tls.source=none; {ROLLOUT}")
    operator.run(f"{UPGRADE} --set tls.source=chart && {ROLLOUT}")
    scale(operator, 3)
    assert "http:" not in operator.run("kubectl exec etcd-0 -- etcdctl member list")
    operator.use_password("secret")
    operator.run(UPGRADE)
    operator.wait_for_log("etcd-2", "not starting: authentication")
    for words in ("user add root:secret", "auth enable"):
        operator.run(f"kubectl exec etcd-0 -- etcdctl {words}")
    operator.run(ROLLOUT)


@pytest.mark.extended
def test_three_members_get_tls_in_a_rolling_update(operator):
    operator.run(f"helm install etcd deploy/chart --set tls.source=none && {ROLLOUT}")
    before = voters(operator)
    operator.run(f"{UPGRADE} --set tls.source=chart && {ROLLOUT}")
    wait_until_whole(operator)
    operator.run("kubectl exec etcd-0 -- etcdctl put greeting hello")
    assert "http:" not in operator.run("kubectl exec etcd-0 -- etcdctl member list")
    assert voters(operator) == before


@pytest.mark.extended
@with_default_values
def test_volumes_are_enlarged_without_a_restart(operator):
    elastic = {"metadata": {"name": "elastic"}, "provisioner": "a/b", "allowVolumeExpansion": True}
    operator.plane.request("POST", "/apis/storage.k8s.io/v1/storageclasses", elastic)
    values = "persistence.storageClass=elastic,networkPolicy.enabled=true,service.type=NodePort"
    operator.run(f"helm install etcd deploy/chart --set {values},restore.envSecret=gone; {ROLLOUT}")
    before = operator.pods
    operator.follow("Enlarge the volumes")
    assert operator.pods == before


@pytest.mark.extended
def test_renewed_certificates_are_used_and_a_client_is_no_peer(operator):
    values = "defrag.enabled=true,autoCompaction.retention=1h"
    operator.run(f"helm install etcd deploy/chart --set {values} && {ROLLOUT}")
    writes, here = Writes(operator), "kubectl exec etcd-0 --"
    host = f"etcd-0.etcd-headless.{operator.namespace}.svc.cluster.local"
    curl = f"{here} curl --silent --fail --cacert /etc/etcd/client/ca.crt"
    as_role = "--cert /etc/etcd/{0}/tls.crt --key /etc/etcd/{0}/tls.key".format
    for port, flags, is_served in (
        (2379, "", bool(operator.password)),
        (2380, "", False),
        (2379, as_role("client"), True),
        (2380, as_role("client"), False),
        (2380, as_role("member"), True),
    ):
        done = operator.attempt(f"{curl} {flags} https://{host}:{port}/version")
        assert (done.returncode == 0) == is_served, (port, flags)
    served = f"{curl} {as_role('client')} https://{host}:2379/version -w '%{{certs}}' | grep Serial"
    serial = operator.run(served)
    operator.run("kubectl create job renewal --from=cronjob/etcd-certificates")
    operator.run("kubectl wait job/renewal --for=condition=complete --timeout=3m")
    operator.pod("etcd-0").prepare_volumes()
    operator.wait(lambda: operator.run(served) != serial)
    writes.assert_kept()
    assert_no_forced_restart(operator)


@pytest.mark.extended
@with_default_values
def test_leaked_pairs_are_revoked_without_a_restart(operator):
    operator.follow("Install")
    pods = [operator.pod(f"etcd-{ordinal}") for ordinal in range(3)]
    here = "kubectl exec etcd-0 --"
    operator.run(f"{here} sh -c 'cp -rL /etc/etcd/member /etc/etcd/client /tmp'")
    before = voters(operator)

    def count_admitting(role):
        pair = f"--cert /tmp/{role}/tls.crt --key /tmp/{role}/tls.key --cacert /tmp/{role}/ca.crt"
        domain = f"etcd-headless.{operator.namespace}.svc.cluster.local"
        curl = f"{here} curl --silent {pair} 'https://etcd-[0-2].{domain}:2379/version'"
        return operator.attempt(curl).stdout.count("etcdserver")

    assert (count_admitting("client"), count_admitting("member")) == (3, 3)
    operator.follow("Revoke a key of the chart", slice(4))
    operator.wait(lambda: any("still used by etcd-0, etcd-1" in pod.log for pod in operator.pods))
    for pod in pods:  # the kubelets update the Secrets
        pod.prepare_volumes()
        assert count_admitting("member") == 3 or pod is pods[-1]
    operator.follow("Revoke a key of the chart", slice(4, None))
    writes = Writes(operator)
    for pod in pods:
        pod.prepare_volumes()
    assert (count_admitting("client"), count_admitting("member")) == (0, 0)
    operator.wait(lambda: all("of a revoked certificate" in pod.log for pod in pods))
    writes.assert_kept()
    assert voters(operator) == before
    assert_no_forced_restart(operator)


@pytest.mark.extended
@with_default_values
def test_upgraded_pod_serves_before_the_first_crl_and_then_loads_it(operator, release_0_5_0):
    compileall.compile_dir(release_0_5_0 / "src", quiet=1)
    operator.kubelet.sources["0.5.0"] = release_0_5_0 / "src"
    values, here = "--set=replicaCount=1", "kubectl exec etcd-0 --"
    operator.run(f"helm install etcd {release_0_5_0}/deploy/chart {values} && {ROLLOUT}")
    without_job = f"helm template etcd deploy/chart {values} --show-only=templates/statefulset.yaml"
    operator.run(f"{without_job} | kubectl apply --server-side --field-manager=helm --filename=-")
    operator.run(ROLLOUT)
    pod = operator.pod("etcd-0")
    assert __version__ in operator.run(f"{here} kvorum --version")
    assert "ca.crl" not in operator.run(f"{here} ls /etc/etcd/member")

    operator.run(f"{here} cp -rL /etc/etcd/client /tmp")
    pair = "--cert /tmp/client/tls.crt --key /tmp/client/tls.key --cacert /tmp/client/ca.crt"
    curl = f"{here} curl --silent {pair} https://localhost:2379/version"
    operator.run(curl)
    operator.run(f"{here} cat /tmp/client/tls.crt > client.crt")
    operator.run("kubectl create configmap etcd-revoke --from-file=client.crt")
    operator.run(f"helm upgrade etcd deploy/chart {values}")
    operator.wait(lambda: any("CN=root" in job.log for job in operator.pods if job is not pod))
    pod.prepare_volumes()
    operator.wait(lambda: operator.attempt(curl).returncode)
    operator.run(f"{here} etcdctl put key value")
    assert operator.pod("etcd-0") is pod
    assert_no_forced_restart(operator)


OWN_SECRETS = """
kvorum pki init
kvorum pki issue server "member=*.etcd-headless.$NS.svc.cluster.local,etcd.$NS.svc.cluster.local"
kvorum pki issue client root
for name in member root; do
    kubectl create secret generic own-$name \\
        --from-file=pki/ca.crt --from-file=tls.crt=pki/$name.crt --from-file=tls.key=pki/$name.key
done
kubectl create secret generic own-crl --from-file=pki/ca.crl
"""


@pytest.mark.extended
@pytest.mark.parametrize("source", ["secrets", "none"])
def test_other_sources_of_certificates_give_a_cluster(operator, source):
    operator.run(f"NS={operator.namespace}{OWN_SECRETS}")
    values = f"tls.source={source},tls.memberSecret=own-member,tls.clientSecret=own-root"
    values += ",tls.crlSecret=own-crl" if source == "secrets" else ""
    operator.run(f"helm install etcd deploy/chart --set {values} && {ROLLOUT}")
    assert len(voters(operator)) == 1 + 3
    assert ("crl-file = /etc/etcd/crl/ca.crl" in operator.pod("etcd-0").log) == (source != "none")
    assert "etcd-ca" not in operator.run("kubectl get secrets")
