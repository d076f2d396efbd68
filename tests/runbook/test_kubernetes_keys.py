"""`kvorum keys --kubernetes`: objects as an API server stores them.

The values were made with k8s.io/api 0.31 and 'k8s' with a zero byte in front.
"""

import base64
import json
from typing import Any

import pytest

from kvorum.ops.keys import kubernetes
from kvorum.ops.keys.kubernetes import object_prefix, to_serializable
from kvorum.proto.kv_pb2 import KeyValue
from tests.support.calls import Calls
from tests.support.ops_cli import FAILED, WRONG_USE, answer_of, kvorum
from tests.support.servers import start_server

POD = (
    "azhzAAoJCgJ2MRIDUG9kEvIBCnAKA3dlYhIAGgdkZWZhdWx0IgAqA3UtMTIAOABCCAiY147ZBhAAWgoKA2FwcBIDd2"
    "ViigE8CgdrdWJlY3RsEgZVcGRhdGUaAnYxIggImNeO2QYQADIIRmllbGRzVjE6DwoNeyJmOnNwZWMiOnt9fUIAEmIS"
    "QgoFbmdpbngSCm5naW54OjEuMjcaAnNoGgItYxoRc2V0IC1lCmV4ZWMgbmdpbngqAEIAagByAIABAIgBAJABAKIBAB"
    "oAMgBCAEoAUgJuMVgAYABoAIIBAIoBAJoBAMIBABoaCgdSdW5uaW5nGgAiACoAMgBKAFoAcgCIAQAaACIA"
)
SECRET = (
    "azhzAAoMCgJ2MRIGU2VjcmV0EuwBCswBCgVsb2dpbhIAGgdkZWZhdWx0IgAqA3UtMTIAOABCCAiY147ZBhAAWgoKA2"
    "FwcBIDd2ViYlgKMGt1YmVjdGwua3ViZXJuZXRlcy5pby9sYXN0LWFwcGxpZWQtY29uZmlndXJhdGlvbhIkeyJkYXRh"
    "Ijp7InBhc3N3b3JkIjoiYUhWdWRHVnlNZz09In19igE8CgdrdWJlY3RsEgZVcGRhdGUaAnYxIggImNeO2QYQADIIRm"
    "llbGRzVjE6DwoNeyJmOnNwZWMiOnt9fUIAEhMKCHBhc3N3b3JkEgdodW50ZXIyGgZPcGFxdWUaACIA"
)
CONFIG = (
    "azhzAAoPCgJ2MRIJQ29uZmlnTWFwEowBCnUKCHNldHRpbmdzEgAaB2RlZmF1bHQiACoDdS0xMgA4AEIICJjXjtkGEA"
    "BaCgoDYXBwEgN3ZWKKATwKB2t1YmVjdGwSBlVwZGF0ZRoCdjEiCAiY147ZBhAAMghGaWVsZHNWMToPCg17ImY6c3Bl"
    "YyI6e319QgASEwoHYXBwLmluaRIIYT0xCmI9MgoaACIA"
)
CUSTOM = json.dumps({"apiVersion": "example.com/v1", "kind": "Tab", "metadata": {"name": "t"}})
ENCRYPTED = b"k8s:enc:aescbc:v1:key1:\x00\x01"


def decode(stored: bytes) -> Any:
    return kubernetes.decode(KeyValue(value=stored))


def value(text: str) -> bytes:
    return base64.b64decode(text)


@pytest.mark.parametrize(
    ("key", "folder"),
    [
        ("/registry/pods/default/web", "pods/default/"),
        ("/registry/minions/n1", "nodes/"),
        ("/registry/services/specs/default/web", "services/default/"),
        ("/registry/example.com/tabs/default/t", "tabs.example.com/default/"),
        ("/registry/apiregistration.k8s.io/apiservices/v1.", "apiservices.apiregistration.k8s.io/"),
        ("compact_rev_key", ""),
    ],
)
def test_object_prefix_has_resource_and_namespace(key: str, folder: str) -> None:
    assert object_prefix(key.encode(), 2).decode() == folder


def test_decode_names_object_fields() -> None:
    found = decode(value(POD))
    assert (found["apiVersion"], found["kind"]) == ("v1", "Pod")
    assert found["metadata"] == {
        "name": "web",
        "namespace": "default",
        "uid": "u-1",
        "creationTimestamp": "2026-12-17T09:30:00Z",
        "labels": {"app": "web"},
        "managedFields": [
            {
                "manager": "kubectl",
                "operation": "Update",
                "apiVersion": "v1",
                "time": "2026-12-17T09:30:00Z",
                "fieldsType": "FieldsV1",
            }
        ],
    }
    container = found["spec"]["containers"][0]
    assert container["image"] == "nginx:1.27"
    assert container["command"] == ["sh", "-c", "set -e\nexec nginx"]
    unknown_kind = decode(value(POD).replace(b"\x03Pod", b"\x03Pea"))
    assert unknown_kind["metadata"] == found["metadata"]
    assert unknown_kind["fields"]["2"]["2"]["2"] == "nginx:1.27"
    assert decode(value(CONFIG))["data"] == {"app.ini": "a=1\nb=2\n"}
    assert decode(CUSTOM.encode())["kind"] == "Tab"
    assert decode(ENCRYPTED) == {"encrypted": "aescbc v1 key1"}


@pytest.mark.parametrize("size", range(0, 300, 7))
def test_decode_tolerates_truncated_or_corrupt_value(size: int) -> None:
    for text in (POD, SECRET, CONFIG):
        whole = value(text)
        decode(whole[:size])
        decode(whole[:size] + b"\xff" + whole[size + 1 :])


def test_secrets_are_hidden_by_default() -> None:
    found = decode(value(SECRET))
    assert "hunter2" not in str(found)
    assert "aHVudGVyMg" not in str(found)
    shown = json.dumps(to_serializable(found, secrets=False))
    assert "hunter2" not in shown
    assert "aHVudGVyMg" not in shown
    assert to_serializable(found, secrets=True)["data"] == {"password": "hunter2"}
    stored_as_json = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {},
        "data": {"a": "aHVudGVyMg=="},
    }
    assert "aHVudGVyMg" not in str(decode(json.dumps(stored_as_json).encode()))


def test_keys_kubernetes_groups_by_resource_and_diffs_fields() -> None:
    with start_server() as server, Calls(server.target) as calls:
        at = (f"--endpoints={server.target}", "--kubernetes")
        before = value(SECRET)
        for number in range(3):
            calls.put(b"/registry/pods/default/web%d" % number, value(POD))
        calls.put(b"/registry/configmaps/default/settings", value(CONFIG))
        first = calls.put(b"/registry/secrets/default/login", before).header.revision
        calls.put(b"/registry/secrets/default/login", before.replace(b"hunter2", b"hunter3"))
        later = value(CONFIG).replace(b"b=2", b"b=3")
        calls.put(b"/registry/configmaps/default/settings", later)

        told = answer_of("keys", "top", *at)["prefixes"]
        assert {one["prefix"]: one["keys"] for one in told} == {
            "pods/default/": 3,
            "configmaps/default/": 1,
            "secrets/default/": 1,
        }
        pod = kvorum("keys", "history", "/registry/pods/default/web0", *at).stdout
        assert r'+ spec.containers[0].command[2]: "set -e\nexec nginx"' in pod
        diff = kvorum("keys", "diff", "/registry/", f"--from-revision={first}", *at).stdout
        assert diff.splitlines() == [
            "~ /registry/configmaps/default/settings  v1 ConfigMap",
            "    ~ data.app.ini:",
            "        @@ -1,2 +1,2 @@",
            "         a=1",
            "        -b=2",
            "        +b=3",
            "~ /registry/secrets/default/login  v1 Secret",
            "    - data.password: (hidden)",
            "    + data.password: (hidden)",
        ]
        back = kvorum("keys", "rollback", "/registry/", f"--to-revision={first}", "--dry-run", *at)
        assert "    + data.password: (hidden)" in back.stderr
        assert "hunter" not in back.stderr + back.stdout
        words = ("keys", "history", "/registry/secrets/default/login", *at)
        assert "+ metadata.labels.app: web" in kvorum(*words).stdout
        assert "hunter" not in kvorum(*words, "--output=json").stdout
        assert "- data.password: hunter2" in kvorum(*words, "--show-secrets").stdout
        hidden = kvorum(*words, "--output=yaml")
        assert (hidden.returncode, hidden.stdout) == (FAILED, "")
        assert "see --show-secrets" in hidden.stderr
        assert (
            "  password: aHVudGVyMw==\n" in kvorum(*words, "--output=yaml", "--show-secrets").stdout
        )
        assert kvorum(*words[:-1], "--output=yaml").returncode == WRONG_USE
        assert kvorum(*words, "--to-revision=999").returncode == WRONG_USE
