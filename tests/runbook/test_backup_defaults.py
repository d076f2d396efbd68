"""A backup without flags does not end encryption, fill the store, or ignore a store's error."""

import pytest
from pyrage import x25519

from tests.support.backups import DEADLINE_S, backup_service, backups_of, newest_of
from tests.support.calls import Calls
from tests.support.cluster import start_cluster
from tests.support.commands import etcdctl, output_of
from tests.support.ops_cli import DONE, FAILED, REFUSED, WRONG_USE, answer_of, kvorum
from tests.support.params import extended
from tests.support.servers import start_server
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def member():
    with start_server() as server:
        yield server


@pytest.fixture
def store(tmp_path):
    (tmp_path / "store").mkdir()
    return tmp_path / "store"


def back_up(member, store, *flags):
    return kvorum("backup", "--once", f"--store={store}", f"--endpoints={member.target}", *flags)


def make_unreadable(directory):
    """Let the manifest be listed, but fail to open, also for root. Return what undoes that."""
    manifest, moved = directory / "manifest.json", directory.parent.parent / "manifest.json"
    manifest.rename(moved)
    manifest.symlink_to(manifest.name)
    return lambda: moved.rename(manifest)


def test_backup_after_an_encrypted_one_needs_a_recipient_or_the_opt_out(member, store, tmp_path):
    recipient = f"--age-recipient={x25519.Identity.generate().to_public()}"
    assert back_up(member, store, recipient).returncode == DONE
    (encrypted,) = store.glob("0*")
    (plain := tmp_path / "plain").mkdir()
    assert back_up(member, store, "--dry-run").returncode == REFUSED
    assert back_up(member, plain, f"--secondary-store={store}").returncode == REFUSED
    with backup_service(str(store), f"--endpoints={member.target}", log=tmp_path / "log") as one:
        assert one.wait(DEADLINE_S) == REFUSED
    assert "--allow-unencrypted" in (tmp_path / "log").read_text()
    repair = make_unreadable(encrypted)
    assert back_up(member, store).returncode == REFUSED
    repair()
    manifest = (encrypted / "manifest.json").read_bytes()
    (encrypted / "manifest.json").write_bytes(b"")
    assert back_up(member, store).returncode == REFUSED
    (encrypted / "manifest.json").write_bytes(manifest)
    assert back_up(member, store, recipient, "--allow-unencrypted").returncode == WRONG_USE
    assert [*store.glob("0*"), *plain.glob("0*")] == [encrypted]
    assert back_up(member, plain).returncode == DONE  # as while the other store is down
    assert back_up(member, store, f"--secondary-store={plain}").returncode == REFUSED

    assert back_up(member, store, "--allow-unencrypted").returncode == DONE
    assert back_up(member, store).returncode == DONE


def test_new_cluster_is_refused_while_any_cluster_of_the_store_encrypts(member, store):
    recipient = f"--age-recipient={x25519.Identity.generate().to_public()}"
    assert back_up(member, store, recipient).returncode == DONE
    with start_server() as plain, start_server() as restored:
        assert back_up(plain, store).returncode == REFUSED
        assert back_up(plain, store, "--allow-unencrypted").returncode == DONE
        assert back_up(plain, store).returncode == DONE
        assert back_up(restored, store).returncode == REFUSED


@pytest.mark.extended
def test_keep_bounds_the_store_of_a_cluster_that_rewrites_all_keys(member, store):
    with Calls(member.target) as calls:
        for _ in range(3):
            calls.compact(calls.put(b"key").header.revision, physical=True)
            done = back_up(member, store, "--keep=1")
            assert (done.returncode, "warning" in done.stderr) == (DONE, False)
    assert len(backups_of(str(store))) == 1


def test_read_error_stores_the_backup_but_fails_and_deletes_nothing(member, store, tmp_path):
    for _ in range(2):
        assert back_up(member, store).returncode == DONE
    first, second = sorted(store.glob("0*"))
    repair = make_unreadable(first)
    done = back_up(member, store, "--keep=1")
    assert (done.returncode, f"{first.name}/manifest.json" in done.stderr) == (FAILED, True)
    assert len([*store.glob("0*/full.db.zst")]) == 3

    listed = answer_of("backup", "--list", f"--store={store}", code=FAILED)
    assert listed["restore"]["lineage"] is None
    restore = "restore", f"--store={store}", f"--save-snapshot={tmp_path / 'db'}"
    for flags in ([], [f"--lineage={listed['lineages'][0]['id']}"]):
        assert (kvorum(*restore, *flags).returncode, (tmp_path / "db").exists()) == (FAILED, False)
    answer_of(*restore, f"--backup={second.name}")

    repair()
    assert back_up(member, store, "--keep=1").returncode == DONE
    assert len(backups_of(str(store))) == 1


@pytest.mark.parametrize("is_full_due", [True, extended(False)])
def test_running_service_stops_once_another_run_encrypts(member, store, tmp_path, is_full_due):
    at, log = f"--endpoints={member.client_url}", tmp_path / "log"
    with backup_service(str(store), at, log=log) as service:
        wait_until(lambda: backups_of(str(store)))
        recipient = f"--age-recipient={x25519.Identity.generate().to_public()}"
        assert back_up(member, store, recipient).returncode == DONE
        if is_full_due:
            output_of(at, "role", "add", "new")
        assert service.wait(60) == REFUSED
    assert "is encrypted" in log.read_text()
    assert [one.file for one in backups_of(str(store))] == ["full.db.zst", "full.db.zst.age"]


@pytest.mark.parametrize("kind", ["kvorum", extended("stock3.6")])
def test_service_with_only_its_machines_member_outlasts_that_member(kind, store, tmp_path):
    with (
        start_cluster([kind] * 3) as cluster,
        backup_service(str(store), f"--endpoints={cluster.endpoints[0]}", log=tmp_path / "log"),
    ):
        wait_until(lambda: "stored" in (tmp_path / "log").read_text())
        lost = cluster.status(0).header.member_id
        cluster.move_leader(1)
        cluster.kill(0)
        at = f"--endpoints={cluster.targets[1]}"
        output_of(at, "put", "after", "the loss")
        wait_until(lambda: newest_of(str(store)) == 2)
        cluster.wait_healthy(1, 2)
        wait_until(lambda: not etcdctl(at, "member", "remove", f"{lost:x}").returncode)
        wait_until(lambda: backups_of(str(store))[-1].member_count == 2)
    assert len({one.lineage for one in backups_of(str(store))}) == 1
