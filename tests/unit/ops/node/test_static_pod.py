"""The connection that a manifest gives, and the keys that make kubeadm name an image."""

import json
from pathlib import Path, PurePosixPath

import lmdb
import pytest

from kvorum.ops.doctor.node import check_image_and_data
from kvorum.ops.node.static_pod import StaticPod, find_copies
from kvorum.ops.upgrade.kubeadm import Configuration


def test_connection_follows_mounts_and_finds_kubeadms_client_certificate(tmp_path: Path) -> None:
    container = {
        "image": "etcd",
        "command": ["etcd", "--trusted-ca-file", "/certs/ca.crt"],
        "env": [{"name": "ETCD_ADVERTISE_CLIENT_URLS", "value": "https://$(IP):1,https://a:2"}],
        "volumeMounts": [{"name": "pki", "mountPath": "/certs", "subPath": "etcd"}],
    }
    volumes = [{"name": "pki", "hostPath": {"path": str(tmp_path)}}]
    manifest = tmp_path / "etcd.yaml"
    manifest.write_text(json.dumps({"spec": {"containers": [container], "volumes": volumes}}))
    files = {"cert": "apiserver-etcd-client.crt", "key": "apiserver-etcd-client.key"}
    for name in files.values():
        (tmp_path / name).touch()
    pod = StaticPod.read(manifest)
    assert pod is not None
    paths = {
        flag: str(tmp_path / name) for flag, name in (files | {"cacert": "etcd/ca.crt"}).items()
    }
    assert pod.connection() == {"endpoints": "https://a:2", **paths}


@pytest.mark.parametrize("text", ["", "[", "spec: 1", "spec: {containers: []}", "\0"])
def test_file_that_is_no_manifest_is_ignored(text: str, tmp_path: Path) -> None:
    (tmp_path / "etcd.yaml").write_text(text)
    assert StaticPod.read(tmp_path / "etcd.yaml") is None


def test_copies_are_the_files_that_the_kubelet_reads_as_the_same_pod(tmp_path: Path) -> None:
    pod = "metadata: {name: etcd, namespace: kube-system}"
    files = {
        **dict.fromkeys(
            ["etcd.yaml", "etcd.yaml~", "old", ".etcd.yaml.swp", "saved/etcd.yaml"], pod
        ),
        "events.yaml": pod.replace("etcd", "etcd-events"),
        "other.yaml": pod.replace("kube-system", "other"),
        "before-kvorum.db": "\0",
    }
    (tmp_path / "saved").mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    named = [Path(problem.split()[0]).name for problem, _ in find_copies(tmp_path / "etcd.yaml")]
    assert named == ["etcd.yaml~", "old"]
    assert not find_copies(tmp_path / "missing.yaml")


@pytest.mark.parametrize(
    ("image", "is_stock", "keys"),
    [
        ("own.example/etcd:3.6.5-0", True, {}),
        ("own.example/etcd:3.6.16-0", True, {"imageTag": "3.6.16-0"}),
        ("mirror:5000/a/etcd:3.6.5-0", True, {"imageRepository": "mirror:5000/a"}),
        (
            "own.example/etcd:3.6.5-0",
            False,
            {"imageRepository": "own.example", "imageTag": "3.6.5-0"},
        ),
    ],
)
def test_only_stocks_image_relies_on_kubeadms_defaults(
    image: str,
    is_stock: bool,
    keys: dict[str, str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (kubeadm := tmp_path / "kubeadm").write_text("#!/bin/sh\necho a/pause:3; echo a/etcd:3.6.5-0\n")
    kubeadm.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    document = {"imageRepository": "own.example", "kubernetesVersion": "v1.34.3"}
    assert Configuration({}, document, {}).keys_for(image, is_stock=is_stock) == keys


@pytest.mark.parametrize(("image", "count"), [("a/etcd:3.6.5-0", 1), ("kvorum/etcd:3.6.16-0", 0)])
def test_only_stocks_image_conflicts_with_kvorums_database(
    image: str, count: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))  # without crictl
    pod = StaticPod(tmp_path, image, [], {"data-dir": "/data"}, {PurePosixPath("/data"): tmp_path})
    assert not [*check_image_and_data(pod)]
    (tmp_path / "member/snap").mkdir(parents=True)
    lmdb.open(str(tmp_path / "member/snap/db"), subdir=False).close()
    assert len([*check_image_and_data(pod)]) == count
