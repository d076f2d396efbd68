"""Whole mistakes and their undo, on a control plane with encrypted Secrets and constant churn.

Each test compares all objects before the mistake with those a minute after the undo, and takes each
argument from the output of the command before. The incidents are in different namespaces, so they
share that minute.
"""

import base64
import json
import re
import shlex
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.kubernetes.test_namespace import CLAIM, DEFINITIONS, MORE_CONTROLLERS, workload
from tests.support.backups import backup_service, newest_of
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.kubernetes.control_plane import CONTROLLERS, ControlPlane, wait_for_kubernetes
from tests.support.ops_cli import DONE, FAILED, REFUSED, kvorum
from tests.support.programs import run_program
from tests.support.stock import require_helm

pytestmark = pytest.mark.extended

RESOURCES = (
    "namespaces,configmaps,secrets,serviceaccounts,services,endpoints,persistentvolumeclaims,"
    "deployments,replicasets,statefulsets,controllerrevisions,pods,clusterrolebindings,"
    "customresourcedefinitions"
)
VIEW = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"}
SETTLE_S = 60


def manifest(kind: str, name: str, body: Any = (), version: str = "v1", **metadata: Any) -> Any:
    return {
        "apiVersion": version,
        "kind": kind,
        "metadata": {"name": name, **metadata},
        **dict(body),
    }


def owned_by(owner: Any) -> Any:
    names = {name: owner["metadata"][name] for name in ("name", "uid")}
    return {
        "ownerReferences": [{"apiVersion": owner["apiVersion"], "kind": owner["kind"], **names}]
    }


def application(namespace: str) -> dict[str, Any]:
    """By the name of its file, which decides the order of `kubectl delete -f`."""
    claims = [{"metadata": {"name": "data"}, "spec": CLAIM}]
    ports = {"ports": [{"port": 80}]}
    subsets = [{"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 80}]}]
    objects = {
        "configmap": manifest("ConfigMap", "settings", {"data": {"a": "1"}}),
        "database": manifest(
            "StatefulSet", "db", workload("db", volumeClaimTemplates=claims), "apps/v1"
        ),
        "deployment": manifest("Deployment", "web", workload("web"), "apps/v1"),
        "endpoints": manifest("Endpoints", "external", {"subsets": subsets}),
        "external": manifest("Service", "external", {"spec": ports}),
        "login": manifest("Secret", "login", {"stringData": {"password": "sesame"}}),
        "secret": manifest("Secret", "token", {"stringData": {"token": "abc"}}),
        "service": manifest("Service", "web", {"spec": ports | {"selector": {"app": "web"}}}),
    }
    for one in objects.values():
        one["metadata"]["namespace"] = namespace
    return objects


@dataclass
class Incident:
    before: dict[str, Any]
    runs: list[Any] = field(default_factory=list)
    after: dict[str, Any] = field(default_factory=dict)

    @property
    def codes(self) -> list[int]:
        return [done.returncode for done in self.runs]

    def differences(self) -> list[str]:
        names = self.before.keys() | self.after.keys()
        return sorted(name for name in names if self.before.get(name) != self.after.get(name))


@dataclass
class Site:
    api: ControlPlane
    etcd: Calls
    folder: Path
    flags: list[str]
    incidents: dict[str, Incident] = field(default_factory=dict)
    busy: list[str] = field(default_factory=list)
    """The namespaces that have churn."""

    def apply(self, *objects: Any) -> Any:
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        words = "apply", "--validate=false", "--filename=-", "--output=json"
        return json.loads(self.api.kubectl(*words, stdin=listed))

    def prepare(self, name: str) -> None:
        """Create a namespace with churn, and a volume that is retained."""
        self.apply(manifest("Namespace", name))
        account = f"/api/v1/namespaces/{name}/serviceaccounts/default"
        wait_for_kubernetes(lambda: self.api.get(account), "no ServiceAccount")
        spec = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}
        spec |= {
            "hostPath": {"path": "/data"},
            "claimRef": {"namespace": name, "name": "data-db-0"},
        }
        self.apply(manifest("PersistentVolume", f"{name}-{self.busy.count(name)}", {"spec": spec}))
        self.busy.append(name)

    def state(self, name: str) -> dict[str, Any]:
        """Return what is in or named after a namespace. A controller's Pod counts by its labels."""
        resources = RESOURCES + ",sheets" * bool(self.api.get(f"{DEFINITIONS}/sheets.operator.com"))
        listed = self.api.kubectl("get", resources, "--all-namespaces", "--output=json")
        state = {}
        for one in json.loads(listed)["items"]:
            metadata, kind = one["metadata"], one["kind"]
            if (
                name in metadata.get("namespace", metadata["name"])
                and "churn" not in metadata["name"]
            ):
                del metadata["resourceVersion"]
                one.pop("status", None)
                is_anew = kind == "Pod" or (kind, metadata["name"]) == ("Endpoints", "web")
                title = metadata["labels"]["app"] if kind == "Pod" else metadata["name"]
                state[f"{kind}/{title}"] = is_anew or one
        return state

    def begin(self, name: str) -> Incident:
        claim = f"/api/v1/namespaces/{name}/persistentvolumeclaims/data-db-0"
        wait_for_kubernetes(
            lambda: {"Pod/db", "Pod/web", "Endpoints/web"} <= self.state(name).keys(), "no Pods"
        )
        wait_for_kubernetes(lambda: self.api.get(claim)["status"]["phase"] == "Bound", "not bound")
        return self.incidents.setdefault(name, Incident(self.state(name)))

    def compact(self) -> None:
        revision = self.etcd.revision()
        wait_for_kubernetes(lambda: newest_of(str(self.folder / "store")) >= revision, "not stored")
        self.etcd.compact(revision)

    def run(self, incident: Incident, *words: str) -> Any:
        incident.runs.append(done := kvorum("keys", *words, *self.flags))
        print("$ kvorum keys", *words, f"\n{done.stderr}{done.stdout}")
        return done

    def undelete(self, incident: Incident, *words: str) -> None:
        """In doubt, run the first command that it prints."""
        if (done := self.run(incident, "undelete", *words)).returncode == REFUSED:
            command = re.search(r"to restore them too:\n  kvorum keys (.*)", done.stderr)
            assert command, done.stderr
            self.run(incident, *shlex.split(command[1]))

    def listed(self, incident: Incident, where: str) -> Any:
        lines = json.loads(self.run(incident, "deletions", "--output=json").stdout)["deletions"]
        return [line for line in lines if where in line["where"]][-1]

    def helm(self, *words: str) -> None:
        flags = f"--kubeconfig={self.api.kubeconfig}", "--namespace=chart"
        run_program(
            require_helm() / "helm", *words, *flags, env={"HOME": str(self.folder)}, check=True
        )


def churn(site: Site, stop: threading.Event) -> None:
    """Each second, a Job of a CronJob comes and goes, and in `ci` a ConfigMap without an owner."""
    job = {"spec": {"suspend": True, "template": workload("x")["spec"]["template"]}}
    job["spec"]["template"]["spec"] = job["spec"]["template"]["spec"] | {"restartPolicy": "Never"}
    cron = {"spec": {"schedule": "0 0 1 1 *", "jobTemplate": job}}
    owners: dict[str, Any] = {}
    for number in count():
        if stop.wait(1):
            return
        for name in dict.fromkeys(site.busy):
            path = f"/apis/batch/v1/namespaces/{name}"
            with suppress(AssertionError):  # its namespace is being deleted
                if name not in owners:
                    owners[name] = site.api.request(
                        "POST", f"{path}/cronjobs", manifest("CronJob", "churn", cron, "batch/v1")
                    )
                body = manifest("Job", f"churn{number}", job, "batch/v1", **owned_by(owners[name]))
                site.api.request("POST", f"{path}/jobs", body)
                site.api.request(
                    "DELETE", f"{path}/jobs/churn{number}?propagationPolicy=Background"
                )
        site.api.request("POST", "/api/v1/namespaces/ci/configmaps", manifest("ConfigMap", "churn"))
        site.api.request("DELETE", "/api/v1/namespaces/ci/configmaps/churn")


def delete_namespace(site: Site) -> None:
    site.prepare("plain")
    site.apply(*application("plain").values())
    owner = owned_by(site.api.get("/api/v1/namespaces/plain"))
    site.apply(
        manifest(
            "ClusterRoleBinding", "plain", {"roleRef": VIEW}, f"{VIEW['apiGroup']}/v1", **owner
        )
    )
    incident = site.begin("plain")
    site.api.kubectl("delete", "namespace", "plain")
    wait_for_kubernetes(lambda: not site.state("plain"), "the binding stays")
    site.compact()
    site.undelete(incident, "--namespace=plain")


def delete_files(site: Site) -> None:
    site.prepare("files")
    (folder := site.folder / "manifests").mkdir()
    objects = application("files") | {"namespace": manifest("Namespace", "files")}
    for name, one in objects.items():
        (folder / f"{name}.json").write_text(json.dumps(one))
    site.apply(*objects.values())
    incident = site.begin("files")
    site.api.kubectl("delete", "--ignore-not-found", f"--filename={folder}")
    site.compact()
    site.undelete(incident, "--namespace=files")


def uninstall_chart(site: Site) -> None:
    site.prepare("chart")
    (templates := site.folder / "chart" / "templates").mkdir(parents=True)
    templates.with_name("Chart.yaml").write_text("{apiVersion: v2, name: app, version: 1.0.0}")
    binding = manifest("ClusterRoleBinding", "chart", {"roleRef": VIEW}, f"{VIEW['apiGroup']}/v1")
    for name, one in (application("chart") | {"binding": binding}).items():
        (templates / f"{name}.yaml").write_text(json.dumps(one))
    site.helm("install", "app", str(templates.parent))
    incident = site.begin("chart")
    site.helm("uninstall", "app")
    wait_for_kubernetes(lambda: "Pod/web" not in site.state("chart"), "the Pod stays")
    site.compact()
    lines = json.loads(site.run(incident, "deletions", "--output=json").stdout)["deletions"]
    inside = next(line for line in lines if line["where"] == "chart")
    outside = [line for line in lines if "clusterrolebindings" in line["deleted"]][-1]
    site.undelete(incident, "--namespace=chart", f"--revision={inside['revisions']}")
    site.undelete(incident, outside["where"], "--prefix", f"--revision={outside['revisions']}")


def delete_definition(site: Site) -> None:
    site.prepare("operator")
    version = {"name": "v1", "served": True, "storage": True}
    version["schema"] = {"openAPIV3Schema": {"type": "object"}}
    spec = {"group": "operator.com", "scope": "Namespaced", "versions": [version]}
    spec["names"] = {"plural": "sheets", "kind": "Sheet"}
    site.api.request(
        "POST", DEFINITIONS, {"metadata": {"name": "sheets.operator.com"}, "spec": spec}
    )
    sheets = "/apis/operator.com/v1/namespaces/operator/sheets"
    wait_for_kubernetes(lambda: site.api.get(sheets), "the resource is not served")
    sheet = site.api.request("POST", sheets, manifest("Sheet", "one", (), "operator.com/v1"))
    objects = application("operator")
    for name in ("configmap", "login", "deployment"):
        objects[name]["metadata"] |= owned_by(sheet)
    site.apply(*objects.values())
    incident = site.begin("operator")
    # The collector looks for new resources every 30 s.
    probe = site.api.request("POST", sheets, manifest("Sheet", "churn", (), "operator.com/v1"))
    site.apply(manifest("ConfigMap", "churn", namespace="operator", **owned_by(probe)))
    site.api.delete(f"{sheets}/churn")
    maps = "/api/v1/namespaces/operator/configmaps"
    wait_for_kubernetes(lambda: not site.api.get(f"{maps}/churn"), "nothing is collected")
    site.api.delete(f"{DEFINITIONS}/sheets.operator.com")
    gone = {"Pod/web", "Secret/login", "ConfigMap/settings"}
    wait_for_kubernetes(lambda: gone.isdisjoint(site.state("operator")), "the dependents stay")
    site.compact()
    site.undelete(incident, site.listed(incident, "sheets.operator.com")["where"])


def delete_slowly(site: Site) -> None:
    site.prepare("stuck")
    held = manifest("ConfigMap", "held", namespace="stuck", finalizers=["example.com/hold"])
    site.apply(*application("stuck").values(), held)
    incident = site.begin("stuck")
    site.api.kubectl("delete", "namespace", "stuck", "--wait=false")
    release_s = time.monotonic() + SETTLE_S + 5  # longer than one incident
    wait_for_kubernetes(lambda: time.monotonic() > release_s, "the clock stands")
    assert site.run(incident, "undelete", "--namespace=stuck").returncode == REFUSED
    path = "/api/v1/namespaces/stuck"
    site.api.request("PATCH", f"{path}/configmaps/held", {"metadata": {"finalizers": None}})
    wait_for_kubernetes(lambda: not site.api.get(path), "the namespace stays")
    site.compact()
    site.undelete(incident, "--namespace=stuck")


def create_again(site: Site) -> None:
    site.prepare("again")
    extra = manifest("ConfigMap", "extra", namespace="again")
    site.apply(*application("again").values(), extra)
    incident = site.begin("again")
    site.api.kubectl("delete", "namespace", "again")
    site.prepare("again")
    site.apply(*application("again").values())
    wait_for_kubernetes(lambda: "Pod/db" in site.state("again"), "no Pod")
    site.compact()
    site.undelete(incident, "--namespace=again")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory):
    folder, stop = tmp_path_factory.mktemp("incidents"), threading.Event()
    (store := folder / "store").mkdir()
    aescbc = {"keys": [{"name": "key1", "secret": base64.b64encode(bytes(32)).decode()}]}
    config = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration"}
    config["resources"] = [{"resources": ["secrets"], "providers": [{"aescbc": aescbc}]}]
    (folder / "encryption.json").write_text(json.dumps(config))
    require_helm()
    with start_member("kvorum", "--unsafe-no-fsync") as server, Calls(server.target) as etcd:
        at = f"--endpoints={server.target}"
        api = ControlPlane(
            folder, [f"--etcd-servers={server.client_url}", "--etcd-compaction-interval=0"]
        )
        site = Site(api, etcd, folder, [at, f"--store={store}"])
        thread = threading.Thread(target=churn, args=(site, stop))
        controllers = f"--controllers={CONTROLLERS},{MORE_CONTROLLERS}"
        try:
            api.start_api_server(f"--encryption-provider-config={folder / 'encryption.json'}")
            api.start_controller_manager(controllers)
            with backup_service(str(store), at, log=folder / "service.log"):
                wait_for_kubernetes(lambda: newest_of(str(store)), "no full backup")
                site.prepare("ci")
                site.apply(manifest("Secret", "bystander", namespace="default"))
                thread.start()
                for mistake in (
                    delete_namespace,
                    delete_files,
                    uninstall_chart,
                    delete_slowly,
                    delete_definition,
                    create_again,
                ):
                    mistake(site)
                api.stop("kube-controller-manager")  # the last step of each undo
                api.start_controller_manager(controllers)
                end_s = time.monotonic() + SETTLE_S
                wait_for_kubernetes(lambda: time.monotonic() > end_s, "the clock stands")
                for name, incident in site.incidents.items():
                    incident.after = site.state(name)
                assert thread.is_alive()
                yield site
        finally:
            stop.set()
            if thread.is_alive():
                thread.join()
            api.stop()


@pytest.mark.parametrize(
    ("name", "codes"),
    [
        ("plain", [DONE]),
        ("files", [REFUSED, DONE]),
        ("stuck", [REFUSED, DONE]),
        ("operator", [DONE, REFUSED, DONE]),
    ],
)
def test_undo_leaves_no_difference(site: Site, name: str, codes: list[int]) -> None:
    incident = site.incidents[name]
    # The ReplicaSet of an owned Deployment comes a stage later, so its controller may be faster.
    named = re.findall(r"skipped: /registry/replicasets/operator/(\S+):", incident.runs[-1].stderr)
    assert (incident.codes, incident.differences()) == (codes, [f"ReplicaSet/{n}" for n in named])
    assert len(incident.before) >= 15
    assert "restart the controller manager" in incident.runs[-1].stderr


def test_uninstalled_chart_returns_and_can_be_upgraded_after_a_rollback(site: Site) -> None:
    incident = site.incidents["chart"]
    assert incident.codes == [DONE] * 3
    # Helm has marked its release as uninstalled before it deleted anything.
    assert set(incident.differences()) <= {"Secret/sh.helm.release.v1.app.v1"}
    site.helm("rollback", "app", "1")
    site.helm("upgrade", "app", str(site.folder / "chart"))


def test_namespace_that_was_created_again_names_each_difference_and_the_volume(site: Site) -> None:
    incident = site.incidents["again"]
    (done,) = incident.runs
    assert (done.returncode, "is not on its volume again-0" in done.stderr) == (FAILED, True)
    assert "ConfigMap/extra" not in incident.differences()
    for name in incident.differences():
        assert re.search(
            rf"(skipped|left out): \S*/{re.escape(name.partition('/')[2])}: ", done.stderr
        ), name
