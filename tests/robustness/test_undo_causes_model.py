"""The undo of objects against a model of owners and causes, from the cluster and from a backup.

A small control plane deletes as Kubernetes does: past finalizers, and down to the dependents. The
undo must give back exactly what one deletion took, as it was before, or name it as a doubt.
"""

import json
from collections import Counter
from itertools import count
from random import Random

import pytest

from kvorum.client import Client, prefix_range
from kvorum.ops.archive.opening import ArchiveRequest, open_archive
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.kubernetes import parent_keys, split_key
from kvorum.ops.keys.kubernetes_causes import plan_objects
from kvorum.ops.keys.kubernetes_order import stages_of
from kvorum.ops.keys.kubernetes_roots import learn_roots
from kvorum.ops.keys.reader import Difference
from kvorum.ops.keys.sealed import SealedFile, SealedKeys
from kvorum.ops.keys.undelete import Selection, find_deleted
from kvorum.ops.operation.checks import Checks
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.ops_cli import answer_of
from tests.support.seeds import seeds

DEFINITION = b"apiextensions.k8s.io/customresourcedefinitions/sheets.my.com"
FOLDERS = {b"configmaps": "ConfigMap", b"secrets": "Secret", b"my.com/sheets": "Sheet"}


class Plane:
    """`objects` has each one's metadata. Secrets are encrypted, and hide their owner."""

    def __init__(self, calls, seed):
        self.calls, self.random, self.root = calls, Random(seed), b"/c%d/registry/" % seed
        self.objects, self.values, self.numbers = {}, {}, count()
        for path in (b"namespaces/kube-system", b"namespaces/a", b"namespaces/b", DEFINITION):
            self.put(self.root + path, {"uid": path.decode(), "kind": "Parent"})

    def put(self, key, metadata):
        self.objects[key] = metadata = metadata | {"step": next(self.numbers)}
        value = json.dumps({"apiVersion": "v1", "kind": metadata["kind"], "metadata": metadata})
        is_secret = metadata["kind"] == "Secret"
        self.values[key] = b"k8s:enc:a:v1:k:%d" % metadata["step"] if is_secret else value.encode()
        self.calls.put(key, self.values[key])

    def create(self):
        folder, namespace = self.random.choice([*FOLDERS]), self.random.choice([b"a", b"b"])
        name = f"n{next(self.numbers)}"
        near = [one for key, one in self.objects.items() if split_key(key)[1] == namespace]
        near = [
            one
            for one in near
            if "Secret" not in {one["kind"], FOLDERS[folder]} or not one["ownerReferences"]
        ]
        owners = self.random.sample(near, min(len(near), self.random.randrange(2)))
        references = [{field: one[field] for field in ("uid", "name", "kind")} for one in owners]
        metadata = {
            "uid": name,
            "name": name,
            "kind": FOLDERS[folder],
            "ownerReferences": references,
        }
        self.put(b"%b%b/%b/%b" % (self.root, folder, namespace, name.encode()), metadata)

    def dependents(self, uid):
        return [
            key
            for key, one in self.objects.items()
            if any(owner["uid"] == uid for owner in one.get("ownerReferences", ()))
        ]

    def delete(self, key):
        contents = [one for one in self.objects if key in parent_keys(one)]
        if self.objects[key]["kind"] != "Secret" and (contents or self.random.random() < 0.4):
            for _ in range(2):
                self.put(key, self.objects[key] | {"deletionTimestamp": "now"})
        for one in contents:
            if one in self.objects:
                self.delete(one)
        uid = self.objects.pop(key)["uid"]
        self.calls.delete(key)
        for one in self.dependents(uid):
            if one in self.objects:
                self.put(one, self.objects[one])  # a controller reacts first
                self.delete(one)

    def play(self):
        for _ in range(12):
            self.create()
        self.earlier = {*self.objects}
        self.delete(self.random.choice([*self.objects][4:]))
        self.earlier -= self.objects.keys()
        self.before, self.metadata = dict(self.values), dict(self.objects)
        self.cause = self.random.choice([*self.objects][1:8])
        self.delete(self.cause)
        self.taken = self.metadata.keys() - self.objects.keys()

    async def check(self, history, counts):
        selection = Selection(key=self.cause)
        with SealedFile() as file:
            deleted, _ = await find_deleted(history, selection, SealedKeys(file))
        undo = await plan_objects(history, selection, deleted.items())
        restored, doubts = (
            {kv.key: kv.value for kv in undo.values},
            {one.key for one in undo.doubts},
        )
        assert restored == {key: self.before[key] for key in restored.keys() & self.taken}
        # What is missing hides its owner, or belongs to one that does.
        missing = self.taken - restored.keys()
        hidden = {self.metadata[key]["uid"] for key in missing}
        for key in missing - doubts:
            assert self.metadata[key]["ownerReferences"][0]["uid"] in hidden
        assert doubts <= missing | self.earlier
        counts.update(caused=len(restored) - 1, hidden=len(missing), earlier=len(doubts - missing))

        # With the doubts of the mistake, the undo is whole.
        chosen = [*deleted.values(), *(one.revision for one in undo.doubts if one.key in missing)]
        selection = Selection(key=self.cause, revisions=[range(at, at + 1) for at in chosen])
        values = (await plan_objects(history, selection, deleted.items())).values
        assert {kv.key for kv in values} == self.taken
        written = {one["uid"] for one in self.objects.values()}
        for stage in stages_of([Difference(kv.key, None, kv) for kv in values]):
            for txn in stage:
                assert len({split_key(change.key)[0] for change in txn}) == len(txn)
                written |= {self.metadata[change.key]["uid"] for change in txn}
                for change in txn:
                    owners = self.metadata[change.key].get("ownerReferences", ())
                    gone = {self.metadata[key]["uid"] for key in self.taken} - written
                    assert not any(owner["uid"] in gone for owner in owners), change.key


@pytest.mark.extended
async def test_undo_gives_back_what_a_deletion_caused_or_names_a_doubt(tmp_path):
    counts = Counter()
    with start_member("stock3.6", "--unsafe-no-fsync") as server, Calls(server.target) as calls:
        async with Client([server.target]) as client:
            planes = []
            for seed in seeds(20):
                planes.append(plane := Plane(calls, seed))
                await learn_roots(client, [plane.root])
                plane.play()
            answer_of("backup", "--once", f"--store={tmp_path}", f"--endpoints={server.target}")
            await planes[-1].check(History(client), counts)
            calls.compact(calls.revision())
            request = ArchiveRequest(store=str(tmp_path), keys=prefix_range(b"/"), is_selected=bool)
            async with open_archive(client, request, Checks(lambda _: None)) as archive:
                for plane in planes:
                    print(plane.root)
                    await plane.check(History(client, archive), counts)
    assert counts["caused"] > 0, counts
