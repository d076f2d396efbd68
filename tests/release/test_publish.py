"""Publishes twice to a registry and a package index on loopback, and installs from them."""

import json
import os
import shutil
import socket
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest
from tools.publish import MINORS
from tools.release import build_packages

from kvorum import __version__
from kvorum.ops.deploy.image_names import release_image_name
from kvorum.proto.versions import SERVER_VERSIONS
from tests.release.test_client_distribution import install, run
from tests.release.test_image import Image
from tests.support.chart.cluster import Operator, start_kubernetes
from tests.support.release.containers import ROOT, require_image
from tests.support.servers import free_port, start_server
from tests.support.stock import require_helm
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended


@contextmanager
def serving(port, *command):
    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(is_listening, f"{command[0]} does not listen")
            yield f"127.0.0.1:{port}"
        finally:
            server.kill()


def start_registry(directory):
    if not shutil.which("docker-registry"):
        pytest.skip("no registry: run `.ci/packages images`")
    port, storage = free_port(), {"filesystem": {"rootdirectory": str(directory / "registry")}}
    config = {"version": "0.1", "storage": storage, "http": {"addr": f"127.0.0.1:{port}"}}
    (directory / "registry.yaml").write_text(json.dumps(config | {"log": {"level": "error"}}))
    return serving(port, "docker-registry", "serve", directory / "registry.yaml")


def fill_dist(dist):
    """Link this machine's images. An empty one stands in for those of a second architecture."""
    dist.mkdir()
    buildah = ["buildah", "--storage-driver=vfs", f"--root={dist}.root", f"--runroot={dist}.run"]
    empty = run(*buildah, "from", "scratch").strip()
    run(*buildah, "config", "--arch=s390x", empty)
    for minor in MINORS:
        image, name = require_image(minor), release_image_name(SERVER_VERSIONS[minor])
        (dist / image.name).symlink_to(image)
        other = dist / f"kvorum-{__version__}-etcd{minor}-s390x.oci.tar"
        run(*buildah, "commit", empty, f"oci-archive:{other}:{name}")


def publish_twice(dist, registry):
    def publish(*flags):
        command = [sys.executable, ROOT / "tools/publish.py", "--plain-http", *flags, dist]
        path = f"{require_helm()}:{os.environ['PATH']}"
        lines = run(*command, registry.upper(), PATH=path, HOME=str(dist.parent)).splitlines()
        return [line.partition(": ")[2] for line in lines]

    assert publish("--dry-run") == ["would be pushed"] * 5
    assert publish() == ["pushed"] * 5
    assert publish() == ["is there already"] * 5
    assert run("env", "-C", dist, "sha256sum", "--check", "SHA256SUMS").count("OK") == 9
    first, *others = sorted(dist.glob("*s390x*"))
    for removed, error in (([first], "is missing"), (others, "exists with other content")):
        for path in removed:
            path.unlink()
        with pytest.raises(AssertionError, match=error):
            publish()


def test_chart_and_its_images_install_from_the_registry(tmp_path):
    fill_dist(tmp_path / "dist")
    with (
        start_kubernetes(tmp_path) as kubelet,
        start_registry(tmp_path) as host,
        closing(Operator(kubelet, "published")) as operator,
    ):
        publish_twice(tmp_path / "dist", registry := f"{host}/owner")
        inspect = ["skopeo", "--override-arch=s390x", "inspect", "--tls-verify=false"]
        for minor in MINORS:
            name = release_image_name(SERVER_VERSIONS[minor]).replace("localhost", registry)
            assert json.loads(run(*inspect, f"docker://{name}"))["Architecture"] == "s390x"

        chart = f"oci://{registry}/charts/kvorum --plain-http"
        operator.run(f"rm -r deploy; helm pull --untar {chart}; test -s kvorum/LICENSE")
        chart += " --set backup.enabled=true,backup.store=/store,backup.existingClaim=backups"
        rendered = operator.run(f"helm template etcd {chart} 2>&1 | sed -n 's/.* image: //p'")
        (name,) = {*map(json.loads, rendered.split())}
        assert name.startswith(registry)
        kubelet.images = {name: Image(tmp_path / "image", "3.6", f"docker://{name}")}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        operator.create("persistentvolumeclaims", "backups", spec=claim)
        operator.run(f"helm install etcd {chart}")
        operator.follow("Install", slice(1, None))
        operator.run("kubectl rollout status deployment/etcd-backup")
        assert "compiled" in operator.run("kubectl exec etcd-0 -- etcd --version")


def test_packages_pass_twine_and_the_client_installs_from_the_index(tmp_path, monkeypatch):
    monkeypatch.setenv("SOURCE_URL", "https://forge.example/owner/kvorum")
    dist, stored, port = tmp_path / "dist", tmp_path / "index", free_port()
    build_packages(dist)
    tools = install(tmp_path / "tools", "--no-compile", "twine", "pypiserver", "uv").parent
    assert run(tools / "twine", "check", "--strict", *dist.iterdir()).count("PASSED") == 5
    run(sys.executable, "-m", "pip", "download", f"--dest={stored}", "protobuf<8")
    flags = ["--host=127.0.0.1", f"--port={port}", "-a.", "-P.", "--disable-fallback"]
    with serving(port, tools / "pypi-server", "run", *flags, stored) as host:
        index = f"http://{host}/simple/"
        upload = [tools / "uv", "publish", "--no-cache", "--token=-", f"--check-url={index}"]
        for _ in range(2):
            run(*upload, f"--publish-url=http://{host}/", *dist.iterdir())
        python = install(tmp_path / "user", "--isolated", f"--index-url={index}", "kvorum-client")
    assert len([*stored.glob("kvorum*")]) == 5
    (metadata,) = (tmp_path / "user").rglob("kvorum_client-*/METADATA")
    assert "Project-URL: Source, https://forge.example/owner/kvorum\n" in metadata.read_text()
    with start_server() as member:
        program = f"import kvorum; print(kvorum.Etcd('{member.target}').put('key', 'value'))"
        assert run(python, "-c", program) == "2\n"
