"""A node that kubeadm sets up."""

import hashlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvorum.ops.deploy.image_names import kubeadm_keys, release_image_name, version_in
from kvorum.proto.versions import server_version
from tests.support.cluster import command_of
from tests.support.kubernetes.control_plane import WAIT_S, wait_for_kubernetes
from tests.support.network.namespace import why_not
from tests.support.network.network import Network
from tests.support.ops_cli import DONE, KVORUM_ON_NODE, kvorum
from tests.support.servers import server_command, server_environment
from tests.support.stock import require_kubernetes

API_VERSION = "kubeadm.k8s.io/v1beta4"
STOCK_IMAGE = "registry.k8s.io/etcd:3.5.37-0"
# The nodes share their processes, so hide those of the other network namespaces from --local.
OWN_PROCESSES = """
import contextlib
from kvorum.ops.upgrade import process_lookup

def wal_header(process, read=process_lookup._wal_header):
    with contextlib.suppress(OSError):
        if (process.directory / "ns/net").samefile("/proc/self/ns/net"):
            return read(process)
    return b""

process_lookup._wal_header = wal_header
"""


class Node:
    def __init__(self, folder: Path, network: Network, index: int) -> None:
        self.bin, self.name = require_kubernetes(), f"node{index}"
        self.root, self.address = folder / self.name, network.address(index)
        self.config = self.root / "etc/kubernetes"
        self.manifest = self.config / "manifests/etcd.yaml"
        self._enter = network.command(index)
        self._running: dict[str, tuple[str, subprocess.Popen[bytes]]] = {}
        self._mirrored: dict[str, str] = {}
        for name in ("etc/kubernetes/manifests", "tmp", "dev", "proc/net"):
            (self.root / name).mkdir(parents=True)
        (self.root / "dev/null").touch()
        # `kubeadm join` finds the node's address by the interface of its default route.
        routes = "Iface Destination Gateway\nkvorum0 00000000 0100000A\n"
        (self.root / "proc/net/route").write_text(routes)
        # `kubeadm upgrade` backs the data directory up with cp.
        libraries = subprocess.check_output(["ldd", "/bin/cp"], text=True)
        for path in ("/bin/cp", *re.findall(r"(/\S+) \(", libraries)):
            (self.root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, self.root / path[1:])

    def registration(self) -> dict[str, str]:
        return {"name": self.name, "criSocket": "unix:///none.sock"}

    def configure(self, *documents: dict[str, Any]) -> None:
        text = yaml.safe_dump_all({"apiVersion": API_VERSION} | one for one in documents)
        (self.root / "kubeadm.yaml").write_text(text)

    def kubeadm(self, words: str, *nodes: Node, code: int = 0) -> str:
        """Run kubeadm, and the kubelets of `nodes` meanwhile."""
        named = ["unshare", "--mount", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', self.name]
        command = [*named, self.bin / "kubeadm", f"--rootfs={self.root}", *words.split()]
        return self._run(command, {"PATH": os.defpath}, nodes, code)

    def kvorum(self, words: str, code: int = DONE) -> str:
        """Run `kvorum` without a connection flag or KUBECONFIG, and the kubelet meanwhile."""
        *python, program = KVORUM_ON_NODE
        command = [*python, OWN_PROCESSES + program, self.manifest, *words.split()]
        command = ["env", f"PATH={self.bin}", *command]  # a real crictl is never found
        env = {"HOME": str(self.root), "XDG_STATE_HOME": str(self.root), "KUBECONFIG": ""}
        return self._run(command, server_environment() | env, [self], code)

    def leave_rootfs(self) -> None:
        """Give the etcd manifest the real paths, since `kvorum` has no --rootfs."""
        text = re.sub("/etc/kubernetes|/var/lib", rf"{self.root}\g<0>", self.manifest.read_text())
        self.manifest.write_text(text)
        wait_for_kubernetes(lambda: self.sync_pods() and self.probe_etcd(), "etcd does not run")

    def cluster_configuration(self) -> Any:
        config = json.loads(self.kubectl("get", "configmap", "kubeadm-config", "-ojson").stdout)
        return yaml.safe_load(config["data"]["ClusterConfiguration"])

    def set_image_keys(self, keys: dict[str, str]) -> None:
        cluster = self.cluster_configuration()
        cluster["etcd"]["local"] |= keys
        patch = json.dumps({"data": {"ClusterConfiguration": yaml.safe_dump(cluster)}})
        self.kubectl("patch", "configmap", "kubeadm-config", f"--patch={patch}").check_returncode()

    def _run(
        self, command: list[Any], env: dict[str, str], nodes: Sequence[Node], code: int
    ) -> str:
        log = self.root / "command.log"
        with log.open("w") as output:
            process = subprocess.Popen(
                [*self._enter, *command], env=env, cwd=self.root, stdout=output, stderr=output
            )

        def has_ended() -> bool:
            for node in nodes:
                node.sync_pods()
            return process.poll() is not None

        try:
            wait_for_kubernetes(has_ended, f"{command} does not end")
        finally:
            process.kill()
            print(log.read_text())
        assert process.wait() == code
        return log.read_text()

    def kubectl(self, *words: str, document: Any = None) -> subprocess.CompletedProcess[str]:
        kubeconfig = self.root.with_name("node0") / "etc/kubernetes/super-admin.conf"
        flags = [f"--kubeconfig={kubeconfig}", "--namespace=kube-system", "--request-timeout=20s"]
        return subprocess.run(
            [*self._enter, self.bin / "kubectl", *flags, *words],
            env={"PATH": os.defpath, "HOME": str(self.root)},
            input=json.dumps(document),
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
        )

    def container(self, name: str = "etcd") -> Any:
        pod = yaml.safe_load((self.config / f"manifests/{name}.yaml").read_text())
        return pod["spec"]["containers"][0]

    def sync_pods(self) -> bool:
        """Restart what has a new manifest; return whether all mirror Pods are up to date."""
        manifests = {}
        for path in self.config.glob("manifests/*.yaml"):
            with suppress(FileNotFoundError):  # kubeadm does not replace them atomically
                if text := path.read_text():
                    manifests[path.stem] = text
        for name in {"etcd", "kube-apiserver"} & {*manifests}:
            if name not in self._running or self._running[name][0] != manifests[name]:
                self._restart(name, manifests[name])
            log = self.root / f"{name}.log"
            assert self._running[name][1].poll() is None, log.read_text()[-3000:]
        return all(self._mirror(name, text) for name, text in manifests.items())

    def probe_etcd(self) -> bool:
        """Ask as the kubelet does."""
        container = self.container()
        ports = {port["name"]: port["containerPort"] for port in container.get("ports", [])}
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            get = container[probe]["httpGet"]
            url = f"http://{get['host']}:{ports.get(get['port'], get['port'])}{get['path']}"
            if self._curl(url).returncode:
                return False
        return True

    def etcd_versions(self) -> Any:
        pki = self.config / "pki/etcd"
        files = ["--cacert", pki / "ca.crt", "--cert", pki / "healthcheck-client.crt"]
        files += ["--key", pki / "healthcheck-client.key"]
        return json.loads(self._curl(*files, "https://127.0.0.1:2379/version").stdout)

    def _curl(self, *words: str | Path) -> subprocess.CompletedProcess[bytes]:
        command = [*self._enter, "curl", "--noproxy", "*", "--fail", "--max-time", "30", *words]
        return subprocess.run(command, capture_output=True, check=False)

    def close(self) -> None:
        for _, process in self._running.values():
            process.kill()
            process.wait()

    def _restart(self, name: str, manifest: str) -> None:
        if name in self._running:
            self._running[name][1].terminate()
            self._running[name][1].wait(WAIT_S)
        container = yaml.safe_load(manifest)["spec"]["containers"][0]
        mounts = tuple(f"={mount['mountPath']}" for mount in container["volumeMounts"])
        mounts = tuple(mount for mount in mounts if str(self.root) not in mount)
        flags = [
            flag.replace("=/", f"={self.root}/") if any(m in flag for m in mounts) else flag
            for flag in container["command"][1:]
        ]
        program, env = [str(self.bin / name)], {"PATH": os.defpath}
        if container["image"] == STOCK_IMAGE:
            program = command_of("stock3.5")[0]
        elif name == "etcd":
            program, env = server_command(), server_environment(variables_of(container["image"]))
        with (self.root / f"{name}.log").open("ab") as log:
            command = [*self._enter, *program, *flags]
            process = subprocess.Popen(command, env=env, stdout=log, stderr=log)
        self._running[name] = manifest, process

    def _mirror(self, name: str, manifest: str) -> bool:
        if self._mirrored.get(name) == manifest:
            return True
        pod, digest = yaml.safe_load(manifest), hashlib.sha256(manifest.encode()).hexdigest()
        pod["metadata"]["name"] = mirror = f"{name}-{self.name}"
        annotations = pod["metadata"].setdefault("annotations", {})
        annotations |= {"kubernetes.io/config.hash": digest, "kubernetes.io/config.mirror": digest}
        pod["spec"]["nodeName"] = self.name
        running = '--patch={"status": {"phase": "Running"}}'
        if (
            self.kubectl("delete", "pod", mirror, "--force", "--ignore-not-found").returncode
            or self.kubectl("create", "-f-", document=pod).returncode
            or self.kubectl("patch", "pod", mirror, "--subresource=status", running).returncode
        ):
            return False
        self._mirrored[name] = manifest
        return True


def variables_of(image: str) -> dict[str, str]:
    """The `ETCD_*` of the Containerfile that says to give its image this name."""
    version = version_in(image)
    assert version is not None
    text = kvorum("deploy", "Containerfile", f"--emulated-version={version.short}").stdout
    assert f"--tag {image} " in text
    return dict(re.findall(r"^ENV (ETCD_\w+)=(.*)", text, re.M))


def local_etcd(minor: str) -> dict[str, str]:
    return kubeadm_keys(release_image_name(server_version(minor)))


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[Node]]:
    require_kubernetes()
    if reason := why_not():
        pytest.skip(reason)
    with closing(Network(3)) as network, ExitStack() as stack:
        yield [stack.enter_context(closing(Node(tmp_path, network, index))) for index in range(3)]


def init(node: Node, minor: str = "3.5", *, is_stock: bool = False) -> None:
    version = subprocess.check_output([node.bin / "kubeadm", "version", "-o", "short"], text=True)
    node.configure(
        {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": node.address},
            "nodeRegistration": node.registration(),
        },
        {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": re.match(r"v[\d.]+", version)[0],
            "controlPlaneEndpoint": f"{node.address}:6443",
            "encryptionAlgorithm": "ECDSA-P256",
            "etcd": {"local": kubeadm_keys(STOCK_IMAGE) if is_stock else local_etcd(minor)},
        },
    )
    for phase in ("certs all", "kubeconfig all", "etcd local", "control-plane all"):
        node.kubeadm(f"init phase {phase} --config=/kubeadm.yaml")
    wait_for_kubernetes(node.sync_pods, "the first node does not start")
    register(node)
    for phase in ("upload-config all", "bootstrap-token"):
        node.kubeadm(f"init phase {phase} --config=/kubeadm.yaml", node)


def register(node: Node) -> None:
    annotations = {"kubeadm.alpha.kubernetes.io/cri-socket": node.registration()["criSocket"]}
    metadata = {"name": node.name, "annotations": annotations}
    document = {"apiVersion": "v1", "kind": "Node", "metadata": metadata}
    node.kubectl("create", "-f-", document=document).check_returncode()
