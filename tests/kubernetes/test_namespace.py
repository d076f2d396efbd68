"""`kvorum keys undelete --namespace`, from an encrypted store, on a real control plane.

One namespace has an object for each rule. It is deleted, compacted and undeleted once, and each
test looks at one rule. There is no kubelet, so a workload works if its controller has made Pods.
"""

import base64
import json
import re
import time
from dataclasses import dataclass, field
from typing import Any

import pytest
import yaml
from pyrage import x25519

from kvorum.client import prefix_range
from kvorum.proto.rpc_pb2 import DeleteRangeRequest
from tests.support.backups import backup_service, newest_of
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.kubernetes.control_plane import CONTROLLERS, ControlPlane, wait_for_kubernetes
from tests.support.ops_cli import DONE, FAILED, REFUSED, kvorum

pytestmark = pytest.mark.extended

MORE_CONTROLLERS = "replicaset,statefulset,job,endpoint,endpointslice,persistentvolume-binder"
GROUPS = {
    **dict.fromkeys(("deployments", "replicasets", "statefulsets"), "/apis/apps/v1"),
    "jobs": "/apis/batch/v1",
    "leases": "/apis/coordination.k8s.io/v1",
    "endpointslices": "/apis/discovery.k8s.io/v1",
    "sheets": "/apis/my.com/v1",
}
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
CONTAINERS = {"containers": [{"name": "c", "image": "x"}]}
FREE_PORT, GIVEN_PORT, GIVEN_IP = 30123, 30124, "10.96.0.77"
DEPLOYMENTS = 10


def path_of(namespace: str, resource: str, name: str = "") -> str:
    path = f"{GROUPS.get(resource, '/api/v1')}/namespaces/{namespace}/{resource}"
    return f"{path}/{name}" if name else path


def workload(name: str, **spec: Any) -> dict[str, Any]:
    template = {"metadata": {"labels": {"app": name}}, "spec": CONTAINERS}
    return {"spec": {"selector": {"matchLabels": {"app": name}}, "template": template, **spec}}


def node_port(port: int) -> dict[str, Any]:
    return {"spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]}}


@dataclass
class Site:
    api: ControlPlane
    etcd: Calls
    store: str
    flags: list[str]
    uids: dict[str, str] = field(default_factory=dict)
    """By path, of the objects that must return."""
    plan: Any = None
    done: Any = None
    leave: str = ""
    """The flag that leaves out what was deleted on purpose."""

    def create(self, namespace: str, resource: str, name: str, body: Any = (), **metadata: Any):
        document = {**dict(body), "metadata": {"name": name, **metadata}}
        return self.api.request("POST", path_of(namespace, resource), document)

    def items(self, namespace: str, resource: str) -> dict[str, Any]:
        listed = self.api.get(path_of(namespace, resource))["items"]
        return {item["metadata"]["name"]: item for item in listed}

    def create_claim(self, namespace: str, name: str) -> None:
        """With a volume that is retained."""
        spec = {"capacity": {"storage": "1Gi"}, "hostPath": {"path": "/data"}}
        volume = {
            "metadata": {"name": namespace},
            "spec": spec | {"accessModes": ["ReadWriteOnce"]},
        }
        self.api.request("POST", "/api/v1/persistentvolumes", volume)
        claim = {"spec": CLAIM | {"volumeName": namespace}}
        self.create(namespace, "persistentvolumeclaims", name, claim)
        self.wait_for_claim(namespace, name, "Bound")

    def wait_for_claim(self, namespace: str, name: str, phase: str) -> None:
        path = path_of(namespace, "persistentvolumeclaims", name)
        wait_for_kubernetes(lambda: self.api.get(path)["status"]["phase"] == phase, phase)

    def compact(self) -> None:
        revision = self.etcd.put(b"compact_rev_key").header.revision
        wait_for_kubernetes(lambda: newest_of(self.store) >= revision, "it is not stored")
        self.etcd.compact(revision)

    def undelete(self, namespace: str, *flags: str, code: int = DONE) -> Any:
        done = kvorum("keys", "undelete", f"--namespace={namespace}", *self.flags, *flags)
        assert done.returncode == code, done.stderr
        return done

    def leaving(self, namespace: str, name: str) -> str:
        """Return the flag that the refusal gives to leave a ConfigMap deleted."""
        doubt = self.undelete(namespace, code=REFUSED).stderr
        assert f"/registry/configmaps/{namespace}/{name}" in doubt
        return str(re.findall(r"--revision=[\d,-]+", doubt)[-1])

    def missing(self) -> list[str]:
        current = {path: (self.api.get(path) or {}).get("metadata", {}) for path in self.uids}
        return [
            path
            for path, metadata in current.items()
            if metadata.get("uid") != self.uids[path] or "deletionTimestamp" in metadata
        ]


def fill_shop(site: Site) -> None:
    api, version = site.api, {"name": "v1", "served": True, "storage": True}
    version["schema"] = {"openAPIV3Schema": {"type": "object"}}
    spec = {"group": "my.com", "scope": "Namespaced", "versions": [version]}
    spec["names"] = {"plural": "sheets", "kind": "Sheet"}
    api.request("POST", DEFINITIONS, {"metadata": {"name": "sheets.my.com"}, "spec": spec})
    api.create_namespace("shop")
    wait_for_kubernetes(lambda: api.get(path_of("shop", "sheets")), "the resource is not served")
    sheet = site.create("shop", "sheets", "one", {"apiVersion": "my.com/v1", "kind": "Sheet"})
    owner = {"apiVersion": "my.com/v1", "kind": "Sheet", "name": "one"}
    owned = {"ownerReferences": [owner | {"uid": sheet["metadata"]["uid"]}]}
    site.create("shop", "secrets", "login", {"stringData": {"password": "sesame"}}, **owned)
    site.create("shop", "configmaps", "settings", {"data": {"a": "1"}}, **owned)
    site.create("shop", "configmaps", "obsolete")
    api.delete(path_of("shop", "configmaps", "obsolete"))
    site.create_claim("shop", "data-db-0")
    templates = [{"metadata": {"name": "data"}, "spec": CLAIM}]
    site.create("shop", "statefulsets", "db", workload("db", volumeClaimTemplates=templates))
    for number in range(DEPLOYMENTS):
        site.create("shop", "deployments", f"web{number}", workload(f"web{number}"))
    service = node_port(FREE_PORT)
    service["spec"]["selector"] = {"app": "web0"}
    site.create("shop", "services", "web", service)
    site.create("shop", "services", "external", {"spec": {"ports": [{"port": 80}]}})
    subsets = [{"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 80}]}]
    site.create("shop", "endpoints", "external", {"subsets": subsets})
    site.create("shop", "pods", "bare", {"spec": CONTAINERS})
    site.create("shop", "leases", "leader")
    site.create(
        "shop",
        "jobs",
        "batch",
        {"spec": {"template": {"spec": CONTAINERS | {"restartPolicy": "Never"}}}},
    )
    wait_for_kubernetes(lambda: len(site.items("shop", "pods")) == DEPLOYMENTS + 3, "no Pods")
    wait_for_kubernetes(lambda: "web" in site.items("shop", "endpoints"), "no endpoints")
    kept = "sheets secrets configmaps persistentvolumeclaims statefulsets deployments replicasets"
    paths = [
        "/api/v1/namespaces/shop",
        path_of("shop", "pods", "bare"),
        path_of("shop", "endpoints", "external"),
    ]
    for resource in (*kept.split(), "services", "serviceaccounts", "jobs"):
        paths += (path_of("shop", resource, name) for name in site.items("shop", resource))
    site.uids = {path: api.get(path)["metadata"]["uid"] for path in paths}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory):
    folder, key = tmp_path_factory.mktemp("namespace"), x25519.Identity.generate()
    (store := folder / "store").mkdir()
    (folder / "key.txt").write_text(str(key))
    aescbc = {"keys": [{"name": "new", "secret": base64.b64encode(bytes(32)).decode()}]}
    config = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration"}
    config["resources"] = [{"resources": ["secrets"], "providers": [{"aescbc": aescbc}]}]
    (folder / "encryption.json").write_text(json.dumps(config))
    with start_member("kvorum", "--unsafe-no-fsync") as server, Calls(server.target) as etcd:
        at = f"--endpoints={server.target}"
        api = ControlPlane(
            folder, [f"--etcd-servers={server.client_url}", "--etcd-compaction-interval=0"]
        )
        recipient = f"--age-recipient={key.to_public()}"
        try:
            api.start_api_server(f"--encryption-provider-config={folder / 'encryption.json'}")
            api.start_controller_manager(f"--controllers={CONTROLLERS},{MORE_CONTROLLERS}")
            flags = [at, f"--store={store}", f"--age-identity={folder / 'key.txt'}"]
            site = Site(api, etcd, str(store), flags)
            with backup_service(str(store), at, recipient, log=folder / "service.log"):
                wait_for_kubernetes(lambda: newest_of(str(store)), "no full backup")
                site.create("default", "secrets", "bystander")
                fill_shop(site)
                api.delete("/api/v1/namespaces/shop")
                site.compact()
                site.leave = site.leaving("shop", "obsolete")
                site.plan = site.undelete("shop", site.leave, "--dry-run")
                assert api.get("/api/v1/namespaces/shop") is None
                site.done = site.undelete("shop", site.leave)
                yield site
        finally:
            api.stop()


def test_namespace_works_a_minute_after_its_undelete(site: Site) -> None:
    deadline_s = time.monotonic() + 60  # the collector looks for new resources every 30 s
    while time.monotonic() < deadline_s:
        assert not site.missing()
        time.sleep(5)
    assert len(site.items("shop", "pods")) == DEPLOYMENTS + 3
    assert site.items("shop", "deployments")["web0"]["status"]["replicas"] == 1
    assert site.items("shop", "secrets")["login"]["data"] == {"password": "c2VzYW1l"}
    assert site.items("shop", "configmaps")["settings"]["data"] == {"a": "1"}
    assert [*site.items("shop", "configmaps")] == ["settings"]
    assert site.api.get("/api/v1/namespaces/shop")["status"] == {"phase": "Active"}
    assert site.undelete("shop", site.leave).stdout.startswith(("0 created", "nothing to change"))


def test_owners_come_first_so_that_no_replica_set_is_collected(site: Site) -> None:
    before = {
        name: one["metadata"]["uid"] for name, one in site.items("shop", "replicasets").items()
    }
    revision = site.etcd.revision()
    site.api.request("DELETE", path_of("shop", "deployments"))
    wait_for_kubernetes(lambda: len(site.items("shop", "pods")) == 3, "the Pods stay")
    done = kvorum(
        "keys",
        "undelete",
        "/registry/",
        "--prefix",
        f"--to-revision={revision}",
        "--kubernetes",
        site.flags[0],
    )
    assert done.returncode == DONE, done.stderr
    assert done.stderr.rindex("+ /registry/replicasets/") < done.stderr.index("+ /registry/pods/")
    wait_for_kubernetes(lambda: len(site.items("shop", "pods")) == DEPLOYMENTS + 3, "no Pods")
    after = {
        name: one["metadata"]["uid"] for name, one in site.items("shop", "replicasets").items()
    }
    assert after == before
    assert len(before) == DEPLOYMENTS


def test_controllers_make_pods_and_endpoints_again(site: Site) -> None:
    lines = [line for line in site.plan.stderr.splitlines() if line.startswith("left out: /")]
    left_out = [line.split()[2].removeprefix("/registry/").partition("/shop/")[0] for line in lines]
    assert set(left_out) == {"pods", "leases", "endpointslices", "services/endpoints", "configmaps"}
    assert left_out.count("configmaps") == 1  # the obsolete one
    assert (left_out.count("pods"), left_out.count("services/endpoints")) == (DEPLOYMENTS + 2, 1)
    assert " Events\n" in site.plan.stderr
    assert "+ /registry/events/" not in site.done.stderr
    for resource in ("endpoints", "endpointslices"):
        wait_for_kubernetes(
            lambda: any(name.startswith("web") for name in site.items("shop", resource)),  # noqa: B023
            f"no {resource}",
        )
    assert site.items("shop", "endpoints")["external"]["subsets"][0]["addresses"] == [
        {"ip": "192.0.2.1"}
    ]


def test_free_node_port_is_not_given_to_the_next_service(site: Site) -> None:
    body = {"metadata": {"name": "next"}, **node_port(FREE_PORT)}
    with site.api.open("POST", path_of("default", "services"), body) as response:
        assert b"provided port is already allocated" in response.read()
    site.create("default", "services", "next", node_port(FREE_PORT + 10))


def test_claim_binds_its_retained_volume_again(site: Site) -> None:
    site.wait_for_claim("shop", "data-db-0", "Bound")
    wait_for_kubernetes(
        lambda: site.api.get("/api/v1/persistentvolumes/shop")["status"]["phase"] == "Bound",
        "released",
    )


def test_unfinished_job_is_named_in_the_plan(site: Site) -> None:
    assert '"/registry/jobs/shop/batch": this Job had not finished' in site.plan.stderr


@pytest.fixture(scope="module")
def harmed(site: Site) -> Site:
    """The namespace `other` is gone, and so is some of what it had outside itself."""
    site.api.create_namespace("other")
    site.create_claim("other", "data")
    services = {
        "port": node_port(GIVEN_PORT),
        "ip": {"spec": {"clusterIP": GIVEN_IP, "ports": [{"port": 80}]}},
    }
    for name, service in services.items():
        site.create("other", "services", name, service)
    site.api.delete("/api/v1/namespaces/other")
    site.api.delete("/api/v1/persistentvolumes/other")
    for name, service in services.items():
        site.create("default", "services", name, service)
    site.compact()
    plan = site.undelete("other", "--dry-run")
    return Site(
        site.api, site.etcd, site.store, site.flags, {}, plan, site.undelete("other", code=FAILED)
    )


def test_service_whose_address_is_given_away_is_skipped_with_a_manifest(harmed: Site) -> None:
    assert harmed.plan.stderr.count("another Service has its cluster IP or node port") == 2
    assert not harmed.items("other", "services")
    for text in harmed.done.stderr.split("`kubectl apply`:\n")[1:]:
        manifest = yaml.safe_load(text.partition("\n\n")[0])
        harmed.api.request("POST", path_of("other", "services"), manifest)
    assert [*harmed.items("other", "services")] == ["ip", "port"]


def test_claim_without_its_volume_is_restored_and_reported_as_lost(harmed: Site) -> None:
    for done in (harmed.plan, harmed.done):
        assert (
            'lost: "/registry/persistentvolumeclaims/other/data": its volume other' in done.stderr
        )
    harmed.wait_for_claim("other", "data", "Lost")


def test_secret_of_a_retired_encryption_key_is_refused(site: Site) -> None:
    """It is written into a namespace that the API server does not see, or that would stop."""
    root, namespace = (
        b"/elsewhere/",
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"uid": "u"}},
    )
    site.etcd.put(root + b"namespaces/old", json.dumps(namespace).encode())
    site.etcd.put(root + b"secrets/old/login", b"k8s:enc:aescbc:v1:retired:\0")
    site.etcd.delete_call(DeleteRangeRequest(key=root, range_end=prefix_range(root)[1]))
    site.etcd.put(root + b"secrets/default/login", b"k8s:enc:aescbc:v1:new:\0")
    site.compact()
    refusal = site.undelete("old", "/elsewhere", code=REFUSED)
    assert '"k8s:enc:aescbc:v1:retired:", and no live value' in refusal.stderr
    assert site.undelete("old", "/elsewhere", "--skip-check=encryption-key").stdout.startswith(
        "2 created"
    )


def test_namespace_that_was_created_again_keeps_what_it_has(site: Site) -> None:
    api, again = site.api, "/api/v1/namespaces/again"
    api.create_namespace("again")
    for name in ("both", "old"):
        site.create("again", "configmaps", name, {"data": {"from": "before"}})
    for name in ("held", "leaving"):
        site.create("again", "configmaps", name, finalizers=["example.com/hold"])
    api.request("DELETE", path_of("again", "configmaps", "leaving"))
    api.request("DELETE", again)
    assert "still being deleted" in site.undelete("again", code=REFUSED).stderr
    for name in ("held", "leaving"):
        api.request(
            "PATCH", path_of("again", "configmaps", name), {"metadata": {"finalizers": None}}
        )
    wait_for_kubernetes(lambda: api.get(again) is None, "the namespace stays")
    api.create_namespace("again")
    uid = api.get(again)["metadata"]["uid"]
    site.create("again", "configmaps", "both", {"data": {"from": "after"}})
    site.undelete("again", site.leaving("again", "leaving"))  # from the cluster's own history
    found = {name: one.get("data") for name, one in site.items("again", "configmaps").items()}
    assert found == {"both": {"from": "after"}, "old": {"from": "before"}, "held": None}
    assert api.get(again)["metadata"]["uid"] == uid
