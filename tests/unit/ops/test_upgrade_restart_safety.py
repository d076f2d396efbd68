"""The settings, mounts and disk space that make a restart dangerous."""

import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.ops.upgrade import restart_safety
from kvorum.ops.upgrade.process_lookup import find_process, read_mounts
from kvorum.ops.upgrade.restart_safety import (
    check_backup_space,
    check_restart,
    ephemeral_mount,
)
from kvorum.ops.upgrade.settings import forcing_setting, settings_of, unit_settings
from kvorum.proto.etcdserver_pb2 import Metadata


def process_with(directory, variables):
    return SimpleNamespace(variables=lambda: variables, resolve=directory.joinpath)


@pytest.mark.parametrize(
    ("flags", "variables", "file", "source"),
    [
        ("--force-new-cluster", {}, b"", "--force-new-cluster"),
        ("-force-new-cluster --name a", {}, b"", "--force-new-cluster"),
        ("--force-new-cluster=1", {}, b"", "--force-new-cluster"),
        ("--force-new-cluster=False", {}, b"", ""),
        ("", {"ETCD_FORCE_NEW_CLUSTER": "true"}, b"", "ETCD_FORCE_NEW_CLUSTER"),
        ("", {"ETCD_FORCE_NEW_CLUSTER": ""}, b"", ""),
        ("--config-file f", {}, b"force-new-cluster: yes", "force-new-cluster in f"),
        ("--config-file=f", {}, b"force-new-cluster: false", ""),
        ("--config-file=f", {}, b"force-new-cluster: n", ""),
        ("--config-file=f", {}, b"force-new-cluster: y\t# once\n---\n", "force-new-cluster in f"),
        ("--config-file=f", {}, b"force-new-cluster: n\nFORCE-NEW-CLUSTER: y", ""),
        ("--config-file=f", {}, b'{"Force-New-Cluster": true}', "Force-New-Cluster in f"),
        (
            "",
            {"ETCD_CONFIG_FILE": "f"},
            b"\xef\xbb\xbfforce-new-cluster: true\r\n",
            "force-new-cluster in f",
        ),
        ("--config-file=f --force-new-cluster", {}, b"name: a", ""),
    ],
)
def test_force_new_cluster_is_found_in_every_source(flags, variables, file, source, tmp_path):
    (tmp_path / "f").write_bytes(file)
    settings = settings_of(["etcd", *flags.split()], process_with(tmp_path, variables))
    assert getattr(forcing_setting(settings), "source", "") == source


@pytest.mark.parametrize(
    ("lines", "file", "forces"),
    [
        ("ExecStart=/etcd --force-new-cluster", "", True),
        ("ExecStart=/etcd --force-new-cluster\nExecStart=\nExecStart=/etcd", "", False),
        ('Environment=A=1 "ETCD_FORCE_NEW_CLUSTER=true"', "", True),
        ("", 'ETCD_FORCE_NEW_CLUSTER = "true"\r\n', True),
        ("", "# ETCD_FORCE_NEW_CLUSTER=true", False),
        ("Environment=ETCD_FORCE_NEW_CLUSTER=true", "ETCD_FORCE_NEW_CLUSTER=false", False),
        ("ExecStart=/etcd $ARGS", "ARGS='--name=a --force-new-cluster'", True),
        ("ExecStart=/etcd", "ARGS='--name=a --force-new-cluster'", False),
    ],
)
def test_force_new_cluster_is_found_in_an_edited_unit(lines, file, forces, tmp_path):
    (tmp_path / "a.env").write_text(file)
    text = f"[Service]\nEnvironmentFile=-{tmp_path}/*.env\n{lines}\n"
    assert bool(forcing_setting(unit_settings("etcd.service", text))) == forces


def test_odd_apostrophe_in_an_environment_file_is_not_checked(tmp_path, monkeypatch):
    (tmp_path / "a.env").write_text("OWNER=O'Brien\n")
    unit = "etcd.service", f"EnvironmentFile={tmp_path}/a.env\n"
    monkeypatch.setattr(restart_safety, "unit_of", lambda _: unit)
    findings = list(check_restart("m1", [], process_with(tmp_path, {}), keeps_directory=False))
    assert findings[0].text.startswith("not checked: m1: etcd.service or an environment file")
    assert not any(finding.blocks for finding in findings)


@pytest.mark.parametrize("content", [None, "[", "- a"])
def test_unreadable_config_file_blocks(content, tmp_path):
    if content:
        (tmp_path / "f").write_text(content)
    process = process_with(tmp_path, {})
    (finding,) = check_restart("m1", ["etcd", "--config-file=f"], process, keeps_directory=True)
    assert (finding.blocks, "cannot be read" in finding.problem) == (True, True)


def test_remote_member_gets_notes_on_what_is_unchecked():
    findings = list(check_restart("m1", ["etcd", "--data-dir=d"], None, keeps_directory=False))
    assert [finding.blocks for finding in findings] == [False, False]
    assert "only its command line" in findings[0].problem
    assert "relative path" in findings[1].problem


MOUNTS = """\
1 0 0:5 / / rw - overlay overlay rw
2 1 8:1 /var/lib/etcd /var/lib/etcd rw shared:1 - ext4 /dev/sda1 rw
3 1 8:1 /var/lib/kubelet/pods/1/volumes/kubernetes.io~empty-dir/data /data rw - ext4 /dev/sda1 rw
4 1 8:1 /tmp/systemd-private-1-etcd.service-a/tmp /tmp rw - ext4 /dev/sda1 rw
5 4 8:2 / /tmp/disk rw - xfs /dev/sdb rw
6 1 8:3 / /my\\040disk rw - xfs /dev/sdc rw
"""


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/var/lib/etcd/member", ""),
        ("/var/lib/etcd2/member", "writable layer"),
        ("/data/member", "emptyDir"),
        ("/tmp/etcd", "PrivateTmp"),
        ("/tmp/disk/etcd", ""),
        ("/my disk/etcd", ""),
    ],
)
def test_storage_that_a_restart_discards_is_recognized(path, kind, tmp_path):
    (tmp_path / "mountinfo").write_text(MOUNTS)
    found = ephemeral_mount(read_mounts(tmp_path), Path(path))
    assert (kind in found, bool(found)) == (True, bool(kind))


def test_backup_larger_than_the_free_space_blocks(tmp_path):
    free = shutil.disk_usage(tmp_path).free
    assert not list(check_backup_space(tmp_path, free // 2))
    (finding,) = check_backup_space(tmp_path, free * 2)
    assert finding.blocks
    assert "for --backup" in finding.remediation


def test_member_whose_data_directory_was_deleted_is_found_and_blocks(tmp_path):
    wal_dir = tmp_path / "member/wal"
    wal_dir.mkdir(parents=True)
    with (wal_dir / "0.wal").open("wb", buffering=0) as segment:
        segment.write(Metadata(NodeID=os.getpid(), ClusterID=2**60).SerializeToString())
        shutil.rmtree(wal_dir.parent)
        process = find_process(2**60, os.getpid())
        assert process.pid == os.getpid()
        args = ["etcd", f"--data-dir={tmp_path}"]
        (finding,) = check_restart("m1", args, process, keeps_directory=True)
    assert finding.blocks
    assert "does not lead to the files that the running member uses" in finding.text
