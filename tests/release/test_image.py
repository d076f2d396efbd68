"""The release's images, and `deploy/Containerfile` on the least base.

The test plays the kubelet.
"""

import json
import shutil
import signal
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import yaml

from kvorum import __version__
from kvorum.ops.deploy.image_names import release_image_name
from kvorum.proto.versions import SERVER_VERSIONS
from tests.support.kubernetes.control_plane import wait_for_kubernetes
from tests.support.kubernetes.kubeadm import Node, init
from tests.support.network.namespace import Namespace, why_not
from tests.support.network.network import Network
from tests.support.ops_cli import kvorum
from tests.support.release.containers import (
    NOBODY,
    ROOT,
    Container,
    minimal_root,
    require_archive,
    require_image,
)
from tests.support.stock import require_kubernetes

pytestmark = pytest.mark.extended


class Image:
    """The release's image of `version`; without one, a build on BusyBox and the oldest glibc."""

    def __init__(self, directory: Path, version: str | None, source: str = "") -> None:
        storage = f"containers-storage:[vfs@{directory}/storage+{directory}/run]"

        def buildah(*words):
            places = [f"--root={directory}/storage", f"--runroot={directory}/run"]
            command = ["buildah", "--storage-driver=vfs", *places, *words]
            return subprocess.check_output(command, text=True).strip()

        self.version = version or "3.6"
        if version:
            # skopeo fails unless the archive has an image of this name.
            name = release_image_name(SERVER_VERSIONS[version])
            source = source or f"oci-archive:{require_image(version)}:{name}"
            subprocess.run(
                [
                    "skopeo",
                    "copy",
                    "-q",
                    "--src-tls-verify=false",
                    source,
                    f"{storage}localhost/built",
                ],
                check=True,
            )
        else:
            context, base = require_archive().parent, minimal_root(directory / "base")
            empty = buildah("from", "scratch")
            buildah("add", empty, base, "/")
            buildah("commit", empty, "localhost/base")
            flags = ["--pull-never", "--isolation=chroot", "--build-arg=BASE=localhost/base"]
            file = ROOT / "deploy/Containerfile"
            buildah("bud", *flags, f"--file={file}", "--tag=localhost/built", context)
        self.config = json.loads(buildah("inspect", "localhost/built"))["OCIv1"]["config"]
        self.root = Path(buildah("mount", buildah("from", "--pull-never", "localhost/built")))

    def run(self, command=(), *, env=(), **options) -> Container:
        return Container(
            self.root,
            command or self.config["Cmd"],
            env=dict(one.split("=", 1) for one in [*self.config["Env"], *env]),
            directory=self.config["WorkingDir"],
            **options,
        )


@pytest.fixture(scope="module", params=[None, "3.4", "3.5", "3.6", "3.7"])
def image(request, tmp_path_factory):
    if reason := why_not() or (not shutil.which("buildah") and "no buildah"):
        pytest.skip(reason)
    directory = tmp_path_factory.mktemp("image")
    yield Image(directory, request.param)
    shutil.rmtree(directory)  # a gigabyte


@pytest.fixture
def run(image, tmp_path):
    """Run containers that share a network and the image's volume, as an unknown user."""
    shutil.copytree(image.root / "var/lib/etcd", tmp_path / "volume")
    with closing(Namespace()) as network, ExitStack() as stack:

        def start(*command, env=()):
            mounts = {"/var/lib/etcd": tmp_path / "volume"}
            options = {"enter": network.command(), "log": tmp_path / "log", "user": NOBODY}
            return stack.enter_context(
                closing(image.run(command, env=env, mounts=mounts, **options))
            )

        yield start


@pytest.mark.parametrize(
    ("env", "directory"),
    [([], "default.etcd"), (["ETCD_NAME=a"], "a.etcd"), (["ETCD_DATA_DIR=data"], "data")],
)
def test_default_command_is_stocks_and_runs_read_only_as_any_user(
    image, run, tmp_path, env, directory
):
    assert image.config["Cmd"] == ["/usr/local/bin/etcd"]
    assert image.config["Labels"]["org.opencontainers.image.version"] == __version__
    member = run(env=env)
    member.wait_for("/usr/local/bin/etcdctl", "put", "key", "value")
    assert "compiled" in member.run("/usr/local/bin/etcd", "--version")
    (status,) = json.loads(member.run("etcdctl", "endpoint", "status", "--write-out=json"))
    assert status["Status"]["version"] == str(SERVER_VERSIONS[image.version])
    member.run("/usr/local/bin/etcdctl", "snapshot", "save", "snapshot.db")
    member.run("/usr/local/bin/etcdutl", "snapshot", "status", "snapshot.db")
    member.run("/usr/local/bin/kvorum", "member", "list")
    assert member.stop() in {0, 128 + signal.SIGTERM}
    assert (tmp_path / "volume" / directory / "member/wal").is_dir()


def test_default_command_reopens_the_volume_of_an_earlier_image(run):
    earlier = run("etcd", "--data-dir=/var/lib/etcd")
    earlier.wait_for("etcdctl", "put", "key", "value")
    earlier.stop()
    member = run()
    member.wait_for("etcdctl", "endpoint", "health")
    assert member.run("etcdctl", "get", "key") == "key\nvalue\n"


class ImageNode(Node):
    """Runs the etcd Pod in the image."""

    image: Image
    containers: ExitStack

    def run_pod(self, spec, name) -> Container:
        (container,), sources = spec["containers"], {}
        for volume in spec["volumes"]:
            path = volume.get("hostPath", {}).get("path", f"/volumes/{volume['name']}")
            sources[volume["name"]] = source = self.root / path[1:]
            if not source.exists():
                source.mkdir(parents=True)
        mounts = {one["mountPath"]: sources[one["name"]] for one in container["volumeMounts"]}
        log = self.root / f"{name}.log"
        started = self.image.run(container["command"], enter=self._enter, mounts=mounts, log=log)
        return self.containers.enter_context(closing(started))

    def _restart(self, name, manifest):
        if name != "etcd":
            return super()._restart(name, manifest)
        self.etcd = self.run_pod(yaml.safe_load(manifest)["spec"], name)
        self._running[name] = manifest, self.etcd.process
        return None


def test_kubeadm_pod_and_workloads_run_as_pid_1_under_an_api_server(image, tmp_path):
    require_kubernetes()
    with (
        closing(Network(1)) as network,
        closing(ImageNode(tmp_path, network, 0)) as node,
        ExitStack() as node.containers,
    ):
        node.image = image
        init(node, image.version)
        wait_for_kubernetes(node.probe_etcd, "a probe fails")
        jobs = {
            "kvorum-backup": kvorum("deploy", "kvorum-backup.yaml", f"--node={node.name}").stdout,
            "kvorum-defrag": (ROOT / "deploy/kvorum-defrag.yaml").read_text(),
        }
        for name, text in jobs.items():
            for document in yaml.safe_load_all(text):
                node.kubectl("create", "-f-", document=document).check_returncode()
            spec = json.loads(node.kubectl("get", document["kind"], name, "-ojson").stdout)["spec"]
            spec = spec["jobTemplate"]["spec"] if "jobTemplate" in spec else spec
            job = node.run_pod(spec["template"]["spec"], name)
            if name == "kvorum-defrag":
                assert job.wait() == 0, job.log.read_text()
            else:
                wait_for_kubernetes(lambda log=job.log: "stored " in log.read_text(), "no backup")
                assert job.stop() == 0, job.log.read_text()
                (store,) = node.root.glob("**/kvorum-backup/")
                listed = image.run(
                    ["kvorum", "backup", "--verify", "--store=/store"],
                    enter=node._enter,
                    mounts={"/store": store, "/tmp": node.root / "tmp"},
                    log=tmp_path / "verify.log",
                )
                assert node.containers.enter_context(closing(listed)).wait() == 0
        assert node.kubectl("get", "--raw=/readyz/etcd").stdout == "ok"
        assert node.etcd.stop() in {0, 128 + signal.SIGTERM}
