"""Whatever reads or rewrites a file of etcd or Kubernetes takes the forms that Go takes."""

import json
from types import SimpleNamespace

import pytest
import yaml

from kvorum.errors import ConfigError
from kvorum.ops.formats.documents import parse_object
from kvorum.ops.node.static_pod import StaticPod, find_copies
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.upgrade.kubeadm import Kubeadm
from kvorum.ops.upgrade.replace_binary import TargetBinary, prepare
from kvorum.ops.upgrade.settings import settings_of
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.versions import Version
from tests.support.kubectl import Kubectl

ODD_STRINGS = ["n", "1e3", "0o17", "12:30", "2027-01-04", "=", "<<", "ü😀"]
POD = {
    "metadata": {"name": "etcd", "annotations": {text: text for text in ODD_STRINGS}},
    "spec": {"containers": [{"image": "etcd:3.6", "command": ["etcd", "--name=a"], "args": None}]},
}


def block(document):
    return yaml.safe_dump(document, default_style='"')


FORMS = {
    "plain": lambda document: block(document).encode(),
    "tabs before comments": lambda document: block(document).replace("\n", "\t# c\n").encode(),
    "tabs at line ends": lambda document: block(document).replace("\n", "\t\r\n").encode(),
    "final separator": lambda document: f"---\n{block(document)}---\n".encode(),
    "second document": lambda document: f"{block(document)}---\nname: [\n".encode(),
    "late Latin-1": lambda document: f"{block(document)}---\na: b\n{'#' * 999}é".encode("latin-1"),
    "UTF-16": lambda document: block(document).encode("utf-16"),
    "JSON with tabs": lambda document: json.dumps(document, indent="\t").encode(),
}
each_form = pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)


def member(directory, *args):
    return SimpleNamespace(
        pid=1, args=lambda: ["python", "etcd", *args], variables=dict, resolve=directory.joinpath
    )


def kubeadm_with(document, directory, monkeypatch):
    monkeypatch.setenv("PATH", str(directory))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    (directory / "admin.conf").touch()
    pod = StaticPod(directory / "manifests/etcd.yaml", "etcd", [], {}, {})
    return Kubectl(directory, document, "uid"), Kubeadm(pod, 1, False, KeyValue(value=b"uid"))


@each_form
def test_config_file_in_any_form_gives_its_settings(form, tmp_path):
    (tmp_path / "f").write_bytes(form({"name": "n", "listen-peer-urls": ["http://a", "http://b"]}))
    settings = settings_of(["etcd", "--config-file=f"], member(tmp_path))
    values = {name: setting.value for name, setting in settings.items()}
    assert values == {"name": "n", "listen-peer-urls": "http://a,http://b"}


@each_form
def test_manifest_in_any_form_is_read_and_found_as_a_copy(form, tmp_path):
    for name in ("etcd.yaml", "etcd.yaml.bak"):
        (tmp_path / name).write_bytes(form(POD))
    assert StaticPod.read(tmp_path / "etcd.yaml").settings == {"name": "a"}
    ((problem, _),) = find_copies(tmp_path / "etcd.yaml")
    assert "etcd.yaml.bak defines the same Pod" in problem


@each_form
def test_manifest_in_any_form_is_rewritten_with_its_meaning_and_restored(form, tmp_path):
    (path := tmp_path / "etcd.yaml").write_bytes(form(POD))
    swap = prepare(member(tmp_path, "--name=a"), TargetBinary(Version(3, 7, 0), "", "", path))
    swap.apply()
    rewritten = parse_object(path.read_bytes(), "")
    assert rewritten["spec"]["containers"][0]["command"].pop() == "--emulated-version=3.7"
    assert rewritten == POD
    swap.roll_back()
    assert path.read_bytes() == form(POD)


def test_cluster_configuration_is_rewritten_with_its_meaning(tmp_path, monkeypatch):
    text = "a: n\t# no\nb: 1e3\nc: 12:30\nd: 2027-01-04\netcd: {local: {dataDir: /d}}\n---\n"
    kubectl, node = kubeadm_with(text, tmp_path, monkeypatch)
    node.write(node.read(), {"imageTag": "1"})
    etcd = {"local": {"dataDir": "/d", "imageTag": "1"}}
    wanted = {"a": False, "b": 1000, "c": "12:30", "d": "2027-01-04", "etcd": etcd}
    assert parse_object(kubectl.document.encode(), "") == wanted


@pytest.mark.parametrize(
    ("content", "is_reported"),
    [
        (b'metadata:\n  annotations: {a: "it\\\'s"}\n  name: etcd\n', True),  # Go reads these two
        (b'metadata: {"name": "etcd", labels: {a:}}', True),
        (b"metadata:\n  name: etcd-events\n[", False),
        (b"Notes on etcd: see: the wiki", False),
        (b"etcd.yaml\0\0metadata:\n  name: etcd\n", False),  # as in a tar file
    ],
)
def test_unparsed_text_with_the_pods_name_counts_as_a_copy(content, is_reported, tmp_path):
    (tmp_path / "etcd.yaml").write_text(block(POD))
    (tmp_path / "other").write_bytes(content)
    assert len(find_copies(tmp_path / "etcd.yaml")) == is_reported


@pytest.mark.parametrize(
    "line",
    [b"c: d: e", b"- c", b"\tc: d", b"c: *d", b"c: \xe9 d", b"c: \x1b", b"c: .inf", b"c: !!int d"],
)
@pytest.mark.parametrize("before", [b"a: 1\nb: 2\n", b"a: '\xc3\xbc\xc3\xbc'\r\nb: []\r\n"])
def test_error_names_the_file_and_its_line(line, before):
    with pytest.raises(ConfigError, match=r"^f, line 3: \w"):
        parse_object(before + line + b"\nz: 1\n", "f")


def test_error_names_its_line_in_every_kind_of_file(tmp_path, monkeypatch):
    (path := tmp_path / "f").write_text(text := "a: 1\nb: c: d\n")
    for args in (["--config-file=f"], []):
        with pytest.raises(ConfigError, match="f, line 2: "):
            prepare(member(tmp_path, *args), TargetBinary(Version(3, 7, 0), "", "", path))
    with pytest.raises(OperationError, match="ClusterConfiguration, line 2: "):
        kubeadm_with(text, tmp_path, monkeypatch)[1].read()
