"""Owners are written first, and a loss is found. A real collector is in tests/kubernetes/."""

import fcntl
import json
import os

import pytest

from kvorum.ops.keys.kubernetes_order import stages_of
from kvorum.ops.keys.reader import Difference
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import DeleteRangeRequest
from tests.support.calls import Calls
from tests.support.cases import for_each
from tests.support.ops_cli import FAILED, KVORUM, REFUSED, answer_of, kvorum
from tests.support.programs import start_program
from tests.support.servers import start_server
from tests.support.waiting import wait_until

ENCRYPTED = b"k8s:enc:aescbc:v1:old:\0"
DEFINITION = "apiextensions.k8s.io/customresourcedefinitions/sheets.my.com"


def value_of(uid, owner="", **more):
    metadata = {
        "uid": uid,
        "ownerReferences": [{"uid": owner, "name": "a", "kind": "Secret"}] * bool(owner),
        **more,
    }
    return json.dumps({"apiVersion": "v1", "kind": "Thing", "metadata": metadata}).encode()


@for_each(
    ("objects", "expected"),
    [
        (  # an owner without an owner shares the stage of its dependent
            {
                "pods/n/a": "replicasets/n/a",
                "replicasets/n/a": "deployments/n/a",
                "deployments/n/a": "",
            },
            [["deployments/n/a", "replicasets/n/a"], ["pods/n/a"]],
        ),
        (  # its owner exists, but may have been restored a moment ago
            {"pods/n/a": "replicasets/n/a", "replicasets/n/a": "live"},
            [["replicasets/n/a"], ["pods/n/a"]],
        ),
        (
            {"configmaps/n/a": "", "serviceaccounts/n/default": "", "namespaces/n": ""},
            [["namespaces/n", "serviceaccounts/n/default", "configmaps/n/a"]],
        ),
        (
            {"configmaps/n/a": "my.com/sheets/n/a", "my.com/sheets/n/a": "", DEFINITION: ""},
            [[DEFINITION], ["my.com/sheets/n/a", "configmaps/n/a"]],
        ),
        (
            {"secrets/n/a": None, "jobs/n/a": "cronjobs/n/a", "cronjobs/n/a": ""},
            [["cronjobs/n/a", "jobs/n/a"], ["secrets/n/a"]],
        ),
        (
            {"pods/n/a": None, "replicasets/n/a": None, "namespaces/n": None},
            [["namespaces/n", "replicasets/n/a"], ["pods/n/a"]],
        ),
        ({"secrets/n/a": "secrets/n/a"}, [["secrets/n/a"]]),
        (  # an encrypted owner is known by its kind and name
            {"configmaps/n/b": "secrets/n/a", "secrets/n/a": None},
            [["secrets/n/a"], ["configmaps/n/b"]],
        ),
        (
            {"statefulsets/n/a": "", "persistentvolumeclaims/n/a": "", "deployments/n/a": ""},
            [["persistentvolumeclaims/n/a", "deployments/n/a", "statefulsets/n/a"]],
        ),
    ],
)
def test_stages_follow_the_owners(objects, expected):
    assert stages(objects) == expected


def stages(objects):
    """`objects` maps each path to its owner's, or to None if it is encrypted."""
    changes = []
    for path, owner in objects.items():
        kv = KeyValue(key=f"/registry/{path}".encode())
        kv.value = ENCRYPTED if owner is None else value_of(path, owner)
        changes.append(Difference(kv.key, None, kv))
    return [
        [one.key.decode().removeprefix("/registry/") for txn in stage for one in txn]
        for stage in stages_of(changes)
    ]


def test_cycle_of_owners_blocks_nothing():
    cycle = {
        "secrets/n/a": "secrets/n/b",
        "secrets/n/b": "secrets/n/c",
        "secrets/n/c": "secrets/n/a",
    }
    assert sorted(path for stage in stages(cycle) for path in stage) == sorted(cycle)


@pytest.fixture
def calls():
    with start_server(extra_flags=["--unsafe-no-fsync"]) as server, Calls(server.target) as found:
        found.at = f"--endpoints={server.target}"
        yield found


def delete_all(calls):
    return calls.delete_call(DeleteRangeRequest(key=b"/", range_end=b"0")).header.revision


@pytest.mark.slow
@pytest.mark.parametrize("command", ["undelete", "rollback"])
def test_object_that_is_deleted_again_fails_the_command(calls, command):
    names = [b"/registry/%s/a" % resource for resource in (b"top", b"middle", b"bottom")]
    for name, owner in zip(names, ["", *(one.decode() for one in names)], strict=False):
        calls.put(name, value_of(name.decode(), owner))
    words = "keys", command, "/registry/", f"--to-revision={delete_all(calls) - 1}", "--kubernetes"
    flags = [calls.at, *["--prefix"] * (command == "undelete")]
    # The pipe is full, so the command waits where it prints its first stage.
    reader, writer = os.pipe()
    os.write(writer, b"\n" * fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ))
    with open(reader) as stderr, start_program(*KVORUM, *words, *flags, stderr=writer) as process:
        os.close(writer)
        wait_until(lambda: calls.get(names[1]).kvs, "nothing is written")
        assert not calls.get(names[2]).kvs
        calls.delete_call(DeleteRangeRequest(key=names[1]))
        lines = stderr.read().splitlines()
        assert process.wait() == FAILED
    assert [line for line in lines if line.startswith("lost")] == [
        'lost: "/registry/bottom/a": its owner is not restored, so it will be deleted',
        'lost: "/registry/middle/a": Kubernetes has deleted it again',
    ]


@pytest.mark.slow
def test_retired_encryption_key_is_refused_only_if_its_value_would_be_written(calls):
    for name in (b"gone", b"rewritten"):
        revision = calls.put(b"/registry/secrets/n/" + name, ENCRYPTED).header.revision
    delete_all(calls)
    calls.put(b"/registry/secrets/n/rewritten", b"k8s:enc:aescbc:v1:new:\0")
    calls.put(b"/registry/configmaps/n/other", ENCRYPTED)
    point = f"--to-revision={revision}", calls.at
    for words in (
        "undelete --prefix",
        "undelete --prefix --skip-check=objects",
        "rollback --no-delete",
    ):
        done = kvorum("keys", *words.split(), "/registry/secrets/", *point)
        assert (done.returncode, "--skip-check=encryption-key" in done.stderr) == (REFUSED, True)
    assert answer_of("keys", "undelete", "/registry/secrets/n/rewritten", *point)["created"] == 0
    calls.put(b"/registry/secrets/m/later", ENCRYPTED)  # another key may have that name by now
    words = "keys", "undelete", "/registry/secrets/n/gone", *point
    assert kvorum(*words).returncode == REFUSED
    assert answer_of(*words, "--skip-check=encryption-key")["created"] == 1


@pytest.mark.slow
def test_encrypted_namespace_needs_a_point(calls):
    calls.put(b"/registry/namespaces/default", ENCRYPTED)
    revision = calls.put(b"/registry/namespaces/n", ENCRYPTED).header.revision
    calls.delete_call(DeleteRangeRequest(key=b"/registry/namespaces/n"))
    words = "keys", "undelete", "--namespace=n", "--dry-run", calls.at
    done = kvorum(*words)
    assert (done.returncode, "pass --to-time or --to-revision" in done.stderr) == (REFUSED, True)
    assert answer_of(*words, f"--to-revision={revision}")["created"] == 1
