"""The rules of `kvorum keys` for objects, on values as an API server stores them."""

import json
import re
import shlex

import pytest

from kvorum.proto.wire import delimited
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.ops_cli import DONE, FAILED, KVORUM, REFUSED, WRONG_USE, answer_of, kvorum
from tests.support.programs import run_program

pytestmark = pytest.mark.extended

ROOT = b"/cluster1/registry/"


class Site:
    def __init__(self, calls, at):
        self.calls, self.at = calls, at
        for name in ("kube-system", "shop"):
            self.put(f"namespaces/{name}")

    def put(self, path, uid="", owner="", spec=(), **metadata):
        metadata |= {"uid": uid or path, "ownerReferences": [{"uid": owner}] * bool(owner)}
        document = {"apiVersion": "v1", "kind": "Thing", "metadata": metadata, "spec": dict(spec)}
        return self.store(path, json.dumps(document).encode())

    def store(self, path, value):
        return self.calls.put(ROOT + path.encode(), value).header.revision

    def delete(self, *paths):
        return [self.calls.delete(ROOT + path.encode()).header.revision for path in paths][-1]

    def get(self, path):
        return next(iter(self.calls.get(ROOT + path.encode()).kvs), None)

    def keys(self, command, path, *flags, code=DONE):
        return self.run(command, ROOT.decode() + path, *flags, self.at, code=code)

    def run(self, *words, code=DONE):
        before, done = self.calls.revision(), kvorum("keys", *words)
        assert done.returncode == code, done.stderr
        assert code != REFUSED or self.calls.revision() == before
        return done


def printed(done):
    return [shlex.split(one) for one in re.findall(r"kvorum keys (.*)", done.stderr + done.stdout)]


@pytest.fixture
def site():
    with start_member("stock3.6", "--unsafe-no-fsync") as server, Calls(server.target) as calls:
        yield Site(calls, f"--endpoints={server.target}")


def test_doubt_is_refused_with_two_commands_and_each_does_what_it_says(site):
    web, old = "deployments/shop/web", "replicasets/shop/web"
    site.put(web), site.put(old, owner=web), site.put("jobs/shop/churn", owner="cron")
    site.delete("jobs/shop/churn", web)
    site.put("namespaces/shop", deletionTimestamp="now")
    site.delete(old, "namespaces/shop")
    refusal = site.keys("undelete", "", "--namespace=shop", code=REFUSED)
    assert (web in refusal.stderr, "churn" in refusal.stderr) == (True, False)
    both, alone = printed(refusal)
    left = site.run(*alone)
    assert (f"left out: {ROOT.decode()}{web}" in left.stderr, printed(left)) == (True, [both])
    assert (site.get(web), site.get(old)) == (None, None)
    assert "restart the controller manager" in site.run(*both).stderr
    assert site.get(web).mod_revision == site.get(old).mod_revision
    site.delete(old)  # as if it had been interrupted
    site.keys("undelete", web)
    assert site.get(old)


def test_list_has_no_churn_and_its_revisions_undo_a_line(site):
    paths = "configmaps/shop/a", "events/shop/e", "configmaps/ci/a", "configmaps/shop/b"
    for path in paths:
        site.put(path)
    site.put("replicasets/shop/r", owner="other")
    site.put("configmaps/shop/held")
    site.calls.put(b"/config/a"), site.calls.put(b"/config/b")
    site.delete(paths[0], "replicasets/shop/r")
    last = site.delete(*paths[1:])
    site.put("configmaps/shop/held", deletionTimestamp="now")
    plain = site.calls.delete(b"/config/", b"/config0").header.revision
    lines = answer_of("keys", "deletions", site.at)["deletions"]
    assert [(line["revisions"], line["where"], line["deleted"]) for line in lines] == [
        (f"{last - 4}-{last}", "shop", "2 configmaps"),
        (f"{last - 1}", "ci", "1 configmaps"),
        (f"{plain}", "/config/", "2 keys"),
    ]
    flags = "--namespace=shop", f"--revision={lines[0]['revisions']}"
    done = site.keys("undelete", "", *flags, code=FAILED)
    assert 'held": it is still being deleted' in done.stderr
    first, second = (site.get(f"configmaps/shop/{name}").mod_revision for name in "ab")
    assert (second - first, done.stdout.split()[0]) == (1, "2")
    site.keys("undelete", "", "--namespace=shop", "--revision=9-3", code=WRONG_USE)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_line_of_a_stuck_deletion_undoes_only_what_it_counts(site, is_compacted):
    held, earlier = "configmaps/shop/held", "configmaps/shop/earlier"
    site.put(held), site.put(held, deletionTimestamp="now")
    site.put(earlier), site.delete(earlier)
    site.delete("namespaces/shop")  # this ends a line
    revision = site.put("namespaces/shop")
    if is_compacted:
        site.calls.compact(revision)
    site.delete(held)
    line = answer_of("keys", "deletions", site.at)["deletions"][-1]
    assert line["deleted"] == "1 configmaps"
    site.keys("undelete", "", "--namespace=shop", f"--revision={line['revisions']}")
    assert (b"deletionTimestamp" in site.get(held).value, site.get(earlier)) == (False, None)


@pytest.mark.parametrize("words", [["namespaces/shop"], ["namespaces/", "--prefix"]])
def test_namespace_that_is_named_by_its_key_brings_its_pods(site, words):
    site.put("pods/shop/bare"), site.put("pods/kube-system/other")
    site.put("namespaces/shop", deletionTimestamp="now")
    site.delete("pods/shop/bare", "pods/kube-system/other", "namespaces/shop")
    site.keys("undelete", *words)
    assert (bool(site.get("pods/shop/bare")), site.get("pods/kube-system/other")) == (True, None)


def test_definition_that_a_namespace_needs_names_the_way_to_its_other_resources(site):
    definition = "apiextensions.k8s.io/customresourcedefinitions/sheets.example.com"
    inside, outside = "example.com/sheets/shop/a", "example.com/sheets/kube-system/a"
    site.put(definition), site.put(inside), site.put(outside)
    site.put("namespaces/shop", deletionTimestamp="now")
    site.put(definition, deletionTimestamp="now")
    site.delete(inside, outside, definition, "namespaces/shop")
    assert "undelete this key" in site.keys("undelete", "", "--namespace=shop").stderr
    site.keys("undelete", definition)
    assert site.get(outside)


def test_rollback_deletes_no_object_and_takes_whole_names(site):
    web, neighbor = "deployments/shop/web", "deployments/shop/web-api"
    site.put(neighbor), site.put("deployments/shop/again")
    point = f"--to-revision={site.put(web)}"
    site.put(web, edited=1), site.put(neighbor, edited=1), site.put("deployments/shop/new")
    site.delete("deployments/shop/again")
    end = f"--from-revision={site.put('deployments/shop/again', uid='other')}"
    (undo,) = printed(site.keys("rollback", web, point))
    assert [b"edited" in site.get(path).value for path in (web, neighbor)] == [False, True]
    site.run(*undo)
    site.keys("rollback", "deployments/shop/w", point, code=REFUSED)
    refusal = site.keys("rollback", "deployments/", point, end, code=REFUSED)
    assert "kubectl delete --namespace=shop deployments/again deployments/new" in refusal.stderr
    assert "again: it was created again" in site.run(*printed(refusal)[0]).stderr
    site.put(web, status="a controller has written it")
    site.delete("deployments/shop/again", "deployments/shop/new")
    site.put("deployments/shop/again")
    assert site.keys("rollback", "deployments/", point, end).stdout == "nothing to change\n"


def kms(key_id):
    return b"k8s:enc:kms:v2:vault:" + delimited(b"\x0a", b"data") + delimited(b"\x12", key_id)


@pytest.mark.parametrize(
    ("old", "live"), [(b"k8s\0", kms(b"one")), (kms(b"one"), kms(b"two")), (kms(b"one"), b"k8s\0")]
)
def test_value_needs_a_witness_with_its_header(site, old, live):
    site.store("secrets/shop/other", live), site.store("secrets/shop/login", old)
    site.store("secrets/shop/witness", old)
    site.delete("secrets/shop/login")
    site.keys("undelete", "secrets/shop/login", "--dry-run")
    site.store("secrets/shop/witness", live)
    site.keys("undelete", "secrets/shop/login", code=REFUSED)


def test_witness_for_another_lineage_must_have_the_backups_bytes(site, tmp_path):
    site.store("secrets/shop/witness", kms(b"one")), site.store("secrets/shop/login", kms(b"one"))
    answer_of("backup", "--once", f"--store={tmp_path}", site.at)
    lineage = re.search(r"lineage (\w+)", kvorum("backup", "--list", f"--store={tmp_path}").stdout)
    site.delete("secrets/shop/login")
    flags = f"--store={tmp_path}", f"--lineage={lineage[1]}", "--dry-run"
    site.keys("undelete", "secrets/shop/login", *flags)
    site.store("secrets/shop/witness", kms(b"one") + delimited(b"\x1a", b"other bytes"))
    site.keys("undelete", "secrets/shop/login", *flags, code=REFUSED)


def test_point_makes_no_cause_of_an_owner_that_was_never_deleted(site):
    site.put("cronjobs/shop/a")
    point = f"--to-revision={site.put('jobs/shop/a', owner='cronjobs/shop/a')}"
    site.delete("jobs/shop/a")
    assert site.keys("undelete", "cronjobs/", "--prefix", point).stdout == "nothing to change\n"


def test_secret_that_returns_as_a_dependent_is_not_printed(site):
    site.put("things/shop/a"), site.put("secrets/shop/a", owner="things/shop/a")
    site.delete("things/shop/a", "secrets/shop/a")
    done = site.keys("undelete", "things/shop/a", "--output=json")
    values = [change["after"]["value"] for change in json.loads(done.stdout)["changes"]]
    assert [bool(value) for value in values] == [True, False]
    assert "secrets/shop/a  (hidden)" in done.stderr


def test_skipped_check_restores_the_bytes(site):
    site.put("configmaps/shop/a", owner="gone", deletionTimestamp="now")
    value = site.get("configmaps/shop/a").value
    site.delete("configmaps/shop/a")
    site.keys("undelete", "configmaps/shop/a", "--skip-check=objects")
    assert site.get("configmaps/shop/a").value == value


def test_volume_of_an_earlier_life_of_the_namespace_is_named(site):
    claim = "persistentvolumeclaims/shop/data"
    for life in ("first", "second"):
        site.put("namespaces/shop")
        revision = site.put(claim, uid=life, spec={"volumeName": life})
        reference = {
            "namespace": "shop",
            "name": "data",
            "uid": life,
            "resourceVersion": str(revision),
        }
        site.put(f"persistentvolumes/{life}", spec={"claimRef": reference})
        site.put("namespaces/shop", deletionTimestamp="now")
        site.delete(claim, "namespaces/shop")
    done = site.keys("undelete", "", "--namespace=shop", code=FAILED)
    assert re.findall("lost: .* volume (.*)", done.stderr) == ["first"]


def test_time_without_a_zone_is_refused_unless_the_machine_is_on_utc(site, tmp_path):
    store, time = f"--store={tmp_path}", "2026-01-01T10:00:00"
    for words in (
        ("keys", "diff", "/", f"--from-time={time}", site.at),
        ("keys", "deletions", f"--since={time}", site.at),
        ("restore", f"--to-time={time}", f"--data-dir={tmp_path / 'new'}"),
    ):
        done = run_program("env", "TZ=WEST+8", *KVORUM, *words, store)
        assert done.returncode == WRONG_USE
        assert all(f"={time}{zone} " in done.stderr for zone in ("-08:00", "Z")), done.stderr
        assert "has no zone" not in run_program("env", "TZ=UTC", *KVORUM, *words, store).stderr
