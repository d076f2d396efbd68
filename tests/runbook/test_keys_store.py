"""`kvorum keys --store` reads behind a compaction, leaks nothing, and refuses to guess."""

import json
import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
from pyrage import x25519

from kvorum.ops.archive import archive
from kvorum.ops.archive.sources import StoredLineage
from kvorum.ops.backup.catalog.codec import Unpacker
from kvorum.ops.backup.catalog.layout import format_time
from kvorum.ops.backup.stores.store import open_store
from kvorum.proto.rpc_pb2 import DeleteRangeRequest
from kvorum.runtime.clock import unix_ms
from tests.runbook.object_server import object_server
from tests.runbook.remote_stores import sftp_server
from tests.support.backups import backup_service, backups_of, newest_of
from tests.support.calls import Calls
from tests.support.cluster import start_member
from tests.support.ops_cli import KVORUM, REFUSED, WRONG_USE, answer_of, kvorum
from tests.support.packages import needs
from tests.support.programs import run_program, start_program
from tests.support.servers import Server
from tests.support.stock import require_stock_36
from tests.support.waiting import wait_until

SECRET = b"open sesame "
SEGMENTS = 12


@dataclass
class Site:
    server: Server
    calls: Calls
    store: Path
    identity: Path
    snapshot: Path
    """From before the last value of each key."""

    def flags(self, store=None):
        identity = [f"--age-identity={self.identity}"] * (not Path(store or ".").is_file())
        return f"--store={store or self.store}", f"--endpoints={self.server.target}", *identity

    def refusal(self, *words, store=None):
        before = self.calls.revision()
        done = kvorum("keys", *words, *self.flags(store))
        assert (done.returncode, self.calls.revision()) == (REFUSED, before), done.stderr
        return done.stderr

    def restored(self, *words, store=None):
        told = answer_of("keys", "undelete", *words, "--dry-run", *self.flags(store))
        return [change["after"]["mod_revision"] for change in told["changes"]]


def save_snapshot(server, path):
    etcdctl = str(require_stock_36().etcdctl)
    run_program(etcdctl, f"--endpoints={server.target}", "snapshot", "save", str(path), check=True)
    return path


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """`/a/N` is put in revision N + 2. Then `/a/0` is put again, and all are deleted."""
    folder, key = tmp_path_factory.mktemp("site"), x25519.Identity.generate()
    (store := folder / "store").mkdir()
    (folder / "key.txt").write_text(str(key))
    with start_member("stock3.6", "--unsafe-no-fsync") as server, Calls(server.target) as calls:
        for number in range(10):  # more than a sealed file keeps in memory
            calls.put(b"/a/%d" % number, SECRET * 80_000)
        snapshot = save_snapshot(server, folder / "snapshot.db")
        flags = f"--endpoints={server.target}", f"--age-recipient={key.to_public()}"
        with backup_service(str(store), *flags, "--incremental-max-bytes=1", log=folder / "log"):
            wait_until(lambda: newest_of(str(store)), "no full backup")
            calls.put(b"/a/0", b"last")
            calls.delete_call(DeleteRangeRequest(key=b"/a/", range_end=b"/a0"))
            for _ in range(SEGMENTS - 2):
                calls.put(b"/other", b"")
            wait_until(lambda: newest_of(str(store)) == calls.revision(), "no segments")
        calls.compact(calls.revision())
        yield Site(server, calls, store, folder / "key.txt", snapshot)


def test_each_command_names_the_flag_for_a_compacted_revision(site):
    at = f"--endpoints={site.server.target}"
    for words in (
        "undelete /a/0",
        "undelete /a/ --prefix",
        "undelete /a/0 --revision=13",
        "rollback /a/ --to-revision=12",
        "rollback /a/ --to-revision=12 --no-delete",
        "rollback /a/ --to-time=2026-01-01T00:00Z",
        "diff /a/ --from-revision=12",
        "history /a/0 --to-revision=12",
    ):
        done = kvorum("keys", *words.split(), at)
        assert (bool(done.returncode), "--store" in done.stderr) == (True, True), words


def test_undelete_takes_the_last_value_from_a_segment_or_the_full_backup(site):
    assert site.restored("/a/0") == [12]
    assert site.restored("/a/1") == [3]
    assert site.restored("/a/0", "--to-revision=11") == [2]
    for search in ("--since=1h", "--revision=13"):
        assert site.restored("/a/", "--prefix", search) == [12, *range(3, 12)]
    assert "no deletion" in site.refusal("undelete", "/typo")
    assert "pass an earlier --since" in site.refusal("undelete", "/a/0", "--since=1ms")
    unbounded = kvorum("keys", "undelete", "/a/", "--prefix", *site.flags())
    assert (unbounded.returncode, "needs --since" in unbounded.stderr) == (WRONG_USE, True)


def test_history_shows_times_that_the_other_commands_take(site):
    versions = answer_of("keys", "history", "/a/0", *site.flags())["versions"]
    assert [(one["mod_revision"], bool(one["time"])) for one in versions] == [
        (2, False),
        (12, True),
        (13, True),
    ]
    begun = answer_of("backup", "--list", f"--store={site.store}")["backups"][0]["time"]
    assert (
        answer_of("keys", "diff", "/a/", f"--from-time={begun}", *site.flags())["from_revision"]
        == 11
    )
    assert "Nearest: --from-time=" in site.refusal("diff", "/a/", "--from-time=2020-01-01T00:00Z")


def test_snapshot_file_is_used_across_the_gap_after_it(site):
    assert site.restored("/a/0", store=site.snapshot) == [2]
    assert site.restored("/a/", "--prefix", store=site.snapshot) == [*range(2, 12)]
    timed = kvorum(
        "keys", "diff", "/a/", "--from-time=2026-01-01T00:00Z", *site.flags(site.snapshot)
    )
    assert (timed.returncode, "has no times" in timed.stderr) == (WRONG_USE, True)


def test_backup_from_after_the_deletion_is_not_taken_for_a_wrong_name(site, tmp_path):
    late = save_snapshot(site.server, tmp_path / "late.db")
    assert "or pass an older backup" in site.refusal("undelete", "/a/0", store=late)


def test_prefix_search_across_a_gap_names_a_revision_that_has_the_keys(site, tmp_path):
    store = shutil.copytree(site.store, tmp_path / "store")
    for segment in sorted(store.glob("*/*.changes.*"))[-3:]:
        segment.unlink()
    refusal = site.refusal("undelete", "/a/", "--prefix", "--since=1h", store=store)
    start, before_gap = re.findall(r"--to-revision=\d+", refusal)
    assert before_gap == f"--to-revision={newest_of(str(store))}"
    assert site.restored("/a/", "--prefix", start, store=store) == [*range(2, 12)]


@pytest.mark.parametrize("is_twin", [False, True])
def test_store_or_file_of_another_cluster_is_refused_until_it_is_named(site, is_twin, tmp_path):
    """A twin was started with the same flags, so it has the same IDs."""
    peers = (
        f"--initial-advertise-peer-urls={site.server.peer_url}",
        f"--initial-cluster=m1={site.server.peer_url}",
    )
    with (
        start_member("stock3.6", "--unsafe-no-fsync", *peers * is_twin) as server,
        Calls(server.target) as calls,
    ):
        for number in range(40):
            calls.put(b"/b/%d" % number, b"")
        calls.compact(calls.revision())
        ids = [one.get(b"x").header.cluster_id for one in (calls, site.calls)]
        assert (ids[0] == ids[1]) == is_twin
        other = Site(server, calls, site.store, site.identity, site.snapshot)
        for store, lineage in (
            (site.snapshot, "file"),
            (None, backups_of(str(site.store))[0].lineage),
        ):
            for words in ("undelete /a/0 --to-revision=12", "diff /a/ --from-revision=11"):
                refusal = other.refusal(*words.split(), store=store)
                assert "of this cluster" in refusal
                assert f"--lineage={lineage}" in refusal
            assert other.restored("/a/1", f"--lineage={lineage}", store=store) == [3]


def test_damaged_file_is_refused_with_the_nearest_point_that_works(site, tmp_path):
    def damage(path):
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(content)

    store = shutil.copytree(site.store, tmp_path / "store")
    damage(next(store.glob(f"*/{13:016}-*")))
    refusal = site.refusal("undelete", "/a/0", store=store)
    assert ("SHA-256 mismatch" in refusal, "revision 12" in refusal) == (True, True)
    assert site.restored("/a/0", "--to-revision=12", store=store) == [12]
    damage(next(store.glob("*/full.*")))
    assert "SHA-256 mismatch" in site.refusal("undelete", "/a/1", "--to-revision=12", store=store)
    damage(file := Path(shutil.copy(site.snapshot, tmp_path)))
    assert "SHA-256 mismatch" in site.refusal("undelete", "/a/1", store=file)
    file.write_bytes(site.snapshot.read_bytes()[:-32])
    assert "--skip-check=checksum" in site.refusal("undelete", "/a/1", store=file)
    assert site.restored("/a/1", "--skip-check=checksum", store=file) == [3]
    encrypted = next(site.store.glob("*/full.*")).read_bytes()
    for size in (512, 512 + 32):  # the second is also the size of a snapshot with its SHA-256
        file.write_bytes(encrypted[:size])
        packed = kvorum("keys", "undelete", "/a/1", *site.flags(file))
        assert (packed.returncode, "an encrypted file" in packed.stderr) == (WRONG_USE, True)


def test_no_decrypted_byte_is_in_a_file_or_behind_a_port_even_after_a_kill(site, tmp_path):
    """The command waits at its output, which nobody reads, while it still has its files open."""
    words = "keys", "rollback", "/a/", "--to-revision=11", "--no-delete", "--dry-run"
    (temp := tmp_path / "temp").mkdir()
    command, env = (*KVORUM, *words, "--output=json", *site.flags()), {"TMPDIR": str(temp)}
    with start_program(*command, env=env, stdout=subprocess.PIPE) as process:
        assert process.stdout.read(1) == b"{"
        files = [*Path(f"/proc/{process.pid}/fd").iterdir()]
        contents = [one.read_bytes() for one in files if os.readlink(one).startswith(str(temp))]
        assert sum(map(len, contents)) > 9_000_000
        assert not any(SECRET in content for content in contents)
        sockets = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
        listening = {f"socket:[{fields[9]}]" for fields in sockets if fields[3] == "0A"}
        assert listening
        assert listening.isdisjoint(map(os.readlink, files))
    assert not [*temp.iterdir()]


@pytest.mark.extended
@needs("s3fs")
def test_undelete_reads_an_object_store(site):
    with object_server("s3") as server:
        for path in site.store.glob("*/*"):
            server.objects[f"etcd/{path.relative_to(site.store)}"] = path.read_bytes()
        env = {
            "AWS_ENDPOINT_URL": server.url,
            "AWS_ACCESS_KEY_ID": "a",
            "AWS_SECRET_ACCESS_KEY": "b",
        }
        words = "keys", "undelete", "/a/", "--prefix", "--since=1h", "--dry-run"
        assert answer_of(*words, *site.flags("s3://backups/etcd"), env=env)["created"] == 10


@pytest.mark.extended
@needs("paramiko")
def test_undelete_reads_an_sftp_store(site, tmp_path):
    with sftp_server(tmp_path) as (url, env, _):
        shutil.copytree(site.store, tmp_path / "store", dirs_exist_ok=True)
        words = "keys", "undelete", "/a/", "--prefix", "--since=1h", "--dry-run"
        assert answer_of(*words, *site.flags(url), env=env)["created"] == 10


def test_long_search_shows_its_progress(site, monkeypatch):
    monkeypatch.setattr(archive, "REPORT_INTERVAL_S", 0)
    backups, lines = backups_of(str(site.store)), []
    source = StoredLineage(open_store(str(site.store)), "", Unpacker([site.identity]))
    with archive.Archive(source, backups, bool, lines.append) as opened:
        assert len(opened.read((b"/a/1", b""), 11)) == 1
        assert len([*opened.changes(11, opened.newest)]) == 10 + SEGMENTS - 1
    assert lines[0].startswith(f"reading {backups[0].directory}")
    assert sum(line.startswith("  read back to 20") for line in lines) == SEGMENTS


def test_manual_restores_from_backups(operator):
    operator.start_cluster(size=1)
    (store := operator.home / "backups").mkdir()
    target = operator.cluster.targets[0]

    def stored_now():
        wait_until(lambda: newest_of(str(store)) == calls.revision(), "it is not stored")
        now_ms = unix_ms()
        wait_until(lambda: unix_ms() > now_ms, "the clock stands")  # before the next write
        return format_time(now_ms)

    with (
        Calls(target) as calls,
        backup_service(str(store), f"--endpoints={target}", log=operator.root / "service.log"),
    ):
        stored_now()
        calls.put(b"/config/app", b"first")
        calls.put(b"/config/other", b"first")
        operator.places["2027-01-08T15:32:18.260Z"] = stored_now()
        calls.put(b"/config/other", b"mistake")
        operator.places["2027-01-08T15:32:18.455Z"] = stored_now()
        calls.put(b"/config/app", b"second")
        calls.delete_call(DeleteRangeRequest(key=b"/config/app"))
        calls.compact(calls.put(b"/config/new", b"kept").header.revision)
        stored_now()
        operator.open("operate/keys-from-backups.md", "Undo a change from the backups")
        operator.run(code=REFUSED)
        operator.run_rest()
        values = [kv.value for kv in calls.get(b"/config/", b"/config0").kvs]
        assert values == [b"second", b"kept", b"first"]

        delete_a_namespace(calls)
        stored_now()
        calls.compact(calls.revision())
        operator.open("operate/restore-namespace.md", "Restore a Kubernetes namespace")
        operator.run_rest()

        put_object(calls, b"namespaces/blog", "v1", "Namespace")
        put_object(calls, b"services/specs/blog/web", "v1", "Service")
        put_object(calls, b"configmaps/blog/theme", "v1", "ConfigMap")
        first = calls.delete(b"/registry/services/specs/blog/web").header.revision
        calls.delete(b"/registry/configmaps/blog/theme")
        stored_now()
        operator.open("operate/restore-namespace.md", "Objects in a namespace that still exists")
        assert f"--revision={first}-{first + 1} " in operator.pending[1].text
        operator.run_rest()

        calls.delete_call(DeleteRangeRequest(key=b"/registry/secrets/shop/login"))  # as if cut off
        flags = "--namespace=shop", f"--store={store}", f"--endpoints={target}"
        assert answer_of("keys", "undelete", *flags)["created"] == 1
        assert len(calls.get(b"/registry/", b"/registry0").kvs) == 7


def put_object(calls, path, version, kind, owner="", **metadata):
    metadata |= {"uid": kind, "ownerReferences": [{"uid": owner, "controller": True}] * bool(owner)}
    document = {"apiVersion": version, "kind": kind, "metadata": metadata}
    calls.put(b"/registry/" + path, json.dumps(document).encode())


def delete_a_namespace(calls):
    put = partial(put_object, calls)
    put(b"namespaces/shop", "v1", "Namespace")
    put(b"secrets/shop/login", "v1", "Secret")
    put(b"deployments/shop/web", "apps/v1", "Deployment")
    put(b"replicasets/shop/web-7d4b9c", "apps/v1", "ReplicaSet", "Deployment")
    put(b"pods/shop/web-7d4b9c-x2x9z", "v1", "Pod", "ReplicaSet")
    put(b"namespaces/shop", "v1", "Namespace", deletionTimestamp="now")
    calls.delete_call(DeleteRangeRequest(key=b"/registry/", range_end=b"/registry0"))
