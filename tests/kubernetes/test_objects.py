"""`kvorum keys --kubernetes` on what a real API server stores, with its controllers running."""

import json
import random
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvorum.client import prefix_range
from kvorum.ops.keys.kubernetes import manifest_of, parse_object
from kvorum.ops.keys.kubernetes_schema import to_json
from kvorum.proto.rpc_pb2 import CompactionRequest, RangeRequest
from tests.support.calls import Calls
from tests.support.console.running import start_console
from tests.support.kubernetes.control_plane import (
    ControlPlane,
    start_control_plane,
    wait_for_kubernetes,
)
from tests.support.ops_cli import DONE, REFUSED, kvorum
from tests.support.seeds import seeds
from tests.support.servers import start_server

KINDS = yaml.safe_load(Path(__file__).with_name("kinds.yaml").read_text())
NAMESPACES = "/api/v1/namespaces"


@dataclass
class Kubernetes:
    api: ControlPlane
    etcd: Calls
    endpoint: str

    def keys(self, *words: str, code: int = DONE) -> Any:
        done = kvorum("keys", *words, "--kubernetes", f"--endpoints={self.endpoint}")
        assert done.returncode == code, done.stderr
        return done

    def revision(self) -> int:
        return self.read(b"none").header.revision

    def read(self, key: bytes, end: bytes = b"", revision: int = 0) -> Any:
        return self.etcd.range_call(RangeRequest(key=key, range_end=end, revision=revision))

    def create(self, path: str, name: str, **metadata: Any) -> Any:
        return self.api.request("POST", path, {"metadata": {"name": name, **metadata}})

    def let_controllers_work(self) -> None:
        """Return when the garbage collector has handled what was written before."""
        path = f"{NAMESPACES}/default/configmaps"
        owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone"}
        self.create(path, "garbage", ownerReferences=[owner])
        wait_for_kubernetes(
            lambda: self.api.get(f"{path}/garbage") is None, "no garbage is collected"
        )

    def assert_alive(self, original: Any, path: str) -> Any:
        current = self.api.get(path)
        assert current is not None, path
        assert current["metadata"]["uid"] == original["metadata"]["uid"]
        assert "deletionTimestamp" not in current["metadata"]
        return current


@pytest.fixture(scope="module")
def kube(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    folder = tmp_path_factory.mktemp("kubernetes")
    with (
        start_server(extra_flags=["--unsafe-no-fsync"]) as server,
        Calls(server.target) as etcd,
        start_control_plane(
            folder, f"--etcd-servers={server.client_url}", "--etcd-compaction-interval=0"
        ) as api,
    ):
        yield Kubernetes(api, etcd, server.client_url)


def without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: without_nulls(child) for name, child in value.items() if child is not None}
    return list(map(without_nulls, value)) if isinstance(value, list) else value


@pytest.mark.extended
def test_builtin_kinds_decode_as_the_api_server_shows_them_and_apply_again(
    kube: Kubernetes,
) -> None:
    kube.api.create_namespace("kinds")
    listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": KINDS})

    def kubectl(*words: str, stdin: str = listed) -> str:
        return kube.api.kubectl(*words, "--namespace=kinds", "--filename=-", stdin=stdin)

    def served() -> dict[str, Any]:
        items = json.loads(kubectl("get", "--output=json", "--show-managed-fields"))["items"]
        return {item["kind"]: without_nulls(item) for item in items}

    kubectl("apply")
    before = served()
    assert len(before) == len(KINDS) >= 30
    stored = kube.read(*prefix_range(b"/registry/")).kvs
    keys = {
        document["metadata"]["uid"]: kv.key
        for kv in stored
        if (document := parse_object(kv.value)) and "uid" in document["metadata"]
    }
    for expected in json.loads(json.dumps(list(before.values()))):
        revision = int(expected["metadata"].pop("resourceVersion"))
        value = kube.read(keys[expected["metadata"]["uid"]], revision=revision).kvs[0].value
        if expected["kind"] in ("CustomResourceDefinition", "APIService"):  # stored as v1beta1
            assert manifest_of(parse_object(value)) == manifest_of(expected)
            continue
        if expected["kind"] == "PersistentVolumeClaim":
            del expected["status"]["phase"]  # a default that is not stored
        for claim in expected.get("spec", {}).get("volumeClaimTemplates", []):
            del claim["apiVersion"], claim["kind"]  # nor are these
        assert without_nulls(json.loads(to_json(parse_object(value)))) == expected

    revision = kube.revision()
    kubectl("delete")
    words = ("diff", "/registry/", f"--from-revision={revision}", "--output=yaml", "--show-secrets")
    documents = kube.keys(*words).stdout.split("---\n")[1:]
    titles = tuple(f"# {keys[item['metadata']['uid']].decode()}," for item in before.values())
    ours = [text for text in documents if text.startswith(titles)]
    assert len(ours) == len(KINDS)
    kube.api.kubectl("apply", "--filename=-", stdin="---\n".join(ours))
    for kind, item in served().items():
        assert item["metadata"]["uid"] != before[kind]["metadata"]["uid"]
        assert manifest_of(item) == manifest_of(before[kind])
    # Nothing serves its API, which would hold up the deletion of every namespace.
    kube.api.kubectl("delete", "apiservice", "v1.sample.test")


def test_random_strings_survive_yaml_and_kubectl(kube: Kubernetes) -> None:
    pieces = [
        *"0017._-+eExob:#~ \n\t'\"yYnN<=é\x1b\x85\u2028",
        "inf",
        "no",
        "null",
        "2026-1-2",
        "<<",
    ]
    path = f"{NAMESPACES}/default/configmaps"
    for seed in seeds(1):
        rng = random.Random(seed)
        texts = ("".join(rng.choices(pieces, k=rng.randint(1, 4))) for _ in range(4000))
        data = {str(number): text for number, text in enumerate(texts)}
        kube.api.request("POST", path, {"metadata": {"name": "strings"}, "data": data})
        kube.api.delete(f"{path}/strings")
        manifest = kube.keys("history", "/registry/configmaps/default/strings", "--output=yaml")
        kube.api.kubectl("apply", "--filename=-", stdin=manifest.stdout)
        assert kube.api.get(f"{path}/strings")["data"] == data
        kube.api.delete(f"{path}/strings")


def test_history_names_fields_and_shows_a_change_to_zero(kube: Kubernetes) -> None:
    path = "/apis/apps/v1/namespaces/default/deployments"
    sample = next(item for item in KINDS if item["kind"] == "Deployment")
    created = kube.api.request("POST", path, sample | {"spec": sample["spec"] | {"replicas": 3}})
    kube.api.request("PATCH", f"{path}/sample?fieldManager=ann", {"spec": {"replicas": 0}})
    words = ("history", "/registry/deployments/default/sample")
    lines = [line.strip() for line in kube.keys(*words).stdout.splitlines()]
    assert "+ spec.template.spec.containers[0].image: web:1" in lines
    assert lines[lines.index("- spec.replicas: 3") + 1] == "+ spec.replicas: 0"
    assert any(line.startswith("written by") and "ann" in line for line in lines)
    first = f"--to-revision={created['metadata']['resourceVersion']}"
    kube.api.kubectl(
        "apply", "--filename=-", stdin=kube.keys(*words, first, "--output=yaml").stdout
    )
    assert kube.api.get(f"{path}/sample")["spec"]["replicas"] == 3


def test_undelete_restores_a_claim_with_its_namespace(kube: Kubernetes) -> None:
    shop, claims = f"{NAMESPACES}/shop", f"{NAMESPACES}/shop/persistentvolumeclaims"
    kube.api.create_namespace("shop")
    namespace = kube.api.get(shop)
    sample = next(item for item in KINDS if item["kind"] == "PersistentVolumeClaim")
    claim = kube.api.request("POST", claims, sample)
    kube.api.delete(shop)
    done = kube.keys("undelete", "/registry/persistentvolumeclaims/shop/sample")
    assert done.stdout.startswith("2 created")
    account = f"{shop}/serviceaccounts/default"
    wait_for_kubernetes(lambda: kube.api.get(account), "the namespace is not active")
    kube.let_controllers_work()
    assert kube.assert_alive(namespace, shop)["status"] == {"phase": "Active"}
    restored = kube.assert_alive(claim, f"{claims}/sample")
    assert restored["metadata"]["finalizers"] == ["kubernetes.io/pvc-protection"]

    assert "To undo" not in done.stdout  # only the API server may delete the claim


def test_undelete_drops_only_an_owner_that_stays_deleted(kube: Kubernetes) -> None:
    kube.api.create_namespace("owned")
    path = f"{NAMESPACES}/owned/configmaps"
    parent = kube.create(path, "parent")
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "parent"}
    owner["uid"] = parent["metadata"]["uid"]
    children = {name: kube.create(path, name, ownerReferences=[owner]) for name in "ab"}
    kube.api.delete(f"{path}/parent")
    wait_for_kubernetes(lambda: not kube.api.get(path)["items"], "the children are not collected")
    done = kube.keys("undelete", "/registry/configmaps/owned/a")
    assert "its owner ConfigMap parent is gone" in done.stderr
    kube.let_controllers_work()
    assert "ownerReferences" not in kube.assert_alive(children["a"], f"{path}/a")["metadata"]
    kube.keys("undelete", "/registry/configmaps/owned/", "--prefix")
    kube.let_controllers_work()
    assert kube.assert_alive(children["b"], f"{path}/b")["metadata"]["ownerReferences"] == [owner]


def test_undelete_restores_the_definition_of_a_custom_resource(kube: Kubernetes) -> None:
    definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    version = {"name": "v1", "served": True, "storage": True}
    version["schema"] = {"openAPIV3Schema": {"type": "object"}}
    spec = {"group": "my.com", "scope": "Namespaced", "versions": [version]}
    spec["names"] = {"plural": "sheets", "kind": "Sheet"}
    definition = {"metadata": {"name": "sheets.my.com"}, "spec": spec}
    kube.api.request("POST", definitions, definition)
    path = "/apis/my.com/v1/namespaces/default/sheets"
    wait_for_kubernetes(lambda: kube.api.get(path), "the resource is not served")
    body = {"apiVersion": "my.com/v1", "kind": "Sheet", "metadata": {"name": "one"}}
    sheet = kube.api.request("POST", path, body)
    kube.api.delete(f"{definitions}/sheets.my.com")
    assert kube.keys("undelete", "/registry/my.com/sheets/default/one").stdout.startswith(
        "2 created"
    )
    wait_for_kubernetes(lambda: kube.api.get(f"{path}/one"), "the resource is not served again")
    kube.assert_alive(sheet, f"{path}/one")


def test_rollback_into_a_compacted_deletion_removes_the_mark(kube: Kubernetes) -> None:
    held, path = f"{NAMESPACES}/held", f"{NAMESPACES}/held/configmaps"
    kube.api.create_namespace("held")
    namespace = kube.api.get(held)
    config = kube.create(path, "kept", finalizers=["example.com/hold"])
    kube.create(path, "plain")
    kube.api.request("DELETE", held)
    wait_for_kubernetes(
        lambda: kube.api.get(f"{path}/plain") is None, "the namespace is not emptied"
    )
    refusal = kube.keys("undelete", "/registry/configmaps/held/plain", code=REFUSED)
    assert '"/registry/namespaces/held", which is being deleted' in refusal.stderr
    wait_for_kubernetes(
        lambda: "deletionTimestamp" in kube.api.get(f"{path}/kept")["metadata"], "not marked"
    )
    revision = kube.revision()
    kube.etcd.compact_call(CompactionRequest(revision=revision))
    kube.api.request("PATCH", f"{path}/kept", {"metadata": {"finalizers": None}})
    wait_for_kubernetes(lambda: kube.api.get(held) is None, "the namespace stays")
    kube.keys("rollback", "/registry/configmaps/held/", f"--to-revision={revision}")
    wait_for_kubernetes(
        lambda: kube.api.get(f"{held}/serviceaccounts/default"), "the namespace is not active"
    )
    kube.assert_alive(config, f"{path}/kept")
    assert kube.assert_alive(namespace, held)["spec"] == {"finalizers": ["kubernetes"]}


def test_namespace_returns_from_a_backup_after_a_compaction(
    kube: Kubernetes, tmp_path: Path
) -> None:
    """The common case. test_namespace.py, which takes minutes, has each rule."""
    shop, apps = f"{NAMESPACES}/boutique", "/apis/apps/v1/namespaces/boutique"
    kube.api.create_namespace("boutique")
    kube.create(f"{shop}/secrets", "login")
    pod = {"metadata": {"labels": {"app": "web"}}}
    pod["spec"] = {"containers": [{"name": "c", "image": "x"}]}
    spec = {"selector": {"matchLabels": {"app": "web"}}, "template": pod}
    kube.api.request("POST", f"{apps}/deployments", {"metadata": {"name": "web"}, "spec": spec})
    wait_for_kubernetes(lambda: kube.api.get(f"{apps}/replicasets")["items"], "no ReplicaSet")
    name = kube.api.get(f"{apps}/replicasets")["items"][0]["metadata"]["name"]
    paths = shop, f"{shop}/secrets/login", f"{apps}/deployments/web", f"{apps}/replicasets/{name}"
    originals = {path: kube.api.get(path) for path in paths}
    kube.api.delete(shop)
    revision, store = kube.revision(), f"--store={tmp_path}"
    backup = kvorum("backup", "--once", store, f"--endpoints={kube.endpoint}")
    assert backup.returncode == DONE, backup.stderr
    kube.etcd.compact_call(CompactionRequest(revision=revision))
    kube.keys("undelete", "--namespace=boutique", code=REFUSED)
    kube.keys("undelete", "--namespace=boutique", store)
    kube.let_controllers_work()
    for path, original in originals.items():
        kube.assert_alive(original, path)


def test_console_shows_objects_with_their_writer_and_masks_a_secret(kube: Kubernetes) -> None:
    for resource, field in (("configmaps", "data"), ("secrets", "stringData")):
        path = f"{NAMESPACES}/default/{resource}"
        kube.api.request("POST", path, {"metadata": {"name": "shown"}, field: {"a": "hunter1"}})
        kube.api.request("PATCH", f"{path}/shown?fieldManager=editor", {field: {"a": "hunter2"}})
    with start_console(f"--endpoints={kube.endpoint}") as console:
        key = "/registry/configmaps/default/shown"
        value = console.call("value", key=key)
        assert yaml.safe_load(value["text"])["data"] == {"a": "hunter2"}
        assert value["kubectl"] == "kubectl edit configmap shown --namespace=default"
        newest = console.call("history", key=key)["versions"][0]
        assert (newest["summary"], newest["writer"]["manager"]) == ("v1 ConfigMap", "editor")
        assert newest["changes"] == ['data.a: "hunter1" → "hunter2"']
        key = "/registry/secrets/default/shown"
        new, old = (one["revision"] for one in console.call("history", key=key)["versions"])
        for route in ("value", "whole", "history", "diff"):
            reply = console.post(route, key=key, before=old, after=new, format="text")
            assert (reply.status, b"hunter" in reply.body) == (200, False), route
        assert "hunter2" in console.call("value", key=key, reveal=True)["text"]
