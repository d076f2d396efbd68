"""Kubernetes in a network namespace: all of it real, CoreDNS included, except for the kubelets."""

import compileall
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
import yaml

from tests.support.chart.kubelet import NODE_ADDRESS, POD_NETWORK, ROOT, Kubelet, Pod, ip
from tests.support.kubernetes.control_plane import WAIT_S, ControlPlane
from tests.support.network import namespace
from tests.support.programs import run_merged
from tests.support.stock import require_helm, require_kubernetes, require_stock_36
from tests.support.transcript import DOCS, Step, matches, steps_of
from tests.support.waiting import wait_until

CONTROLLERS = """statefulset,replicaset,job,cronjob,disruption,endpointslice,persistentvolume-binder
    ,root-ca-cert-publisher"""
PAGES = sorted((DOCS / "operate" / "helm").glob("*.md"))
NODES = ("a", "b", "c")
COREFILE = """cluster.local {{
    bind {address}
    kubernetes cluster.local {{
        kubeconfig {access}
    }}
    cache 5
}}
. {{
    bind {address}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


def documented_steps() -> list[Step]:
    """Return the commands of the chart's pages, each with its heading and its output."""
    return [step for page in PAGES for step in steps_of(page.read_text())]


@contextmanager
def _own_network() -> Iterator[None]:
    """Move this thread, and so the threads and processes that it starts, to a new namespace."""
    if reason := namespace.why_not():
        pytest.skip(reason)
    with open("/proc/thread-self/ns/net") as before, closing(namespace.Namespace()) as own:
        namespace.check(namespace.libc.setns(own.fd, 0))
        try:
            # Packets for Pods that are gone, and for anything else, vanish on a dead link.
            ip(
                f"address add {NODE_ADDRESS} dev lo",
                "link add name nowhere up arp off type veth peer name nothing",
                "link set nothing up",
                f"route add default dev nowhere src {NODE_ADDRESS}",
            )
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
            yield
        finally:
            namespace.check(namespace.libc.setns(before.fileno(), 0))


@contextmanager
def start_kubernetes(directory: Path) -> Iterator[Kubelet]:
    etcd, coredns = require_stock_36() / "etcd", require_helm() / "coredns"
    compileall.compile_dir(ROOT / "src", quiet=1)  # the containers cannot write bytecode
    with _own_network(), ExitStack() as stack:
        plane = ControlPlane(directory, ["--etcd-servers=http://127.0.0.1:2379"])
        stack.callback(plane.stop)
        plane.run(etcd, "--unsafe-no-fsync")
        server = plane.certificates.pair("api", hosts=("127.0.0.1", "10.96.0.1"))
        plane.start_api_server(
            *("--bind-address=0.0.0.0", f"--advertise-address={NODE_ADDRESS}"),
            *(f"--tls-cert-file={server.cert}", f"--tls-private-key-file={server.key}"),
            *("--authorization-mode=RBAC", "--endpoint-reconciler-type=lease"),
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        capacity = {"cpu": "8", "memory": "32Gi", "pods": "100"}
        for name in NODES:
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": name}
            addresses = [{"type": "InternalIP", "address": NODE_ADDRESS}]
            status = {"capacity": capacity, "addresses": addresses}
            node = {"metadata": {"name": name, "labels": labels}, "status": status}
            plane.request("POST", "/api/v1/nodes", node)
        plane.start_controller_manager(
            f"--controllers={''.join(CONTROLLERS.split())}",
            f"--root-ca-file={plane.certificates.ca}",
        )
        access = f"--kubeconfig={plane.kubeconfig}"
        # The scheduler can miss that a claim was bound just as it rejected the claim's Pod. Only
        # its sweep every 30 s retries that Pod, and by default not before five minutes have passed.
        retry = "--pod-max-in-unschedulable-pods-duration=1s"
        plane.run("kube-scheduler", access, "--leader-elect=false", "--secure-port=0", retry)
        plane.run(
            *("kube-proxy", access, "--hostname-override=a", f"--cluster-cidr={POD_NETWORK}"),
            *("--conntrack-max-per-core=0", "--oom-score-adj=0"),  # these are the whole machine's
        )
        corefile = COREFILE.format(address=NODE_ADDRESS, access=f"{plane.kubeconfig} test")
        (directory / "Corefile").write_text(corefile)
        plane.run(coredns)
        kubelet = Kubelet(plane, directory)
        stack.callback(kubelet.stop)
        yield kubelet


def write_parent_chart(directory: Path, chart: Path, *aliases: str) -> Path:
    """Write a chart that has `chart` as a subchart, once for each alias, which may be empty."""
    shutil.copytree(chart, directory / "charts/kvorum")
    parts = [{"name": "kvorum", "version": "*", "alias": alias} for alias in aliases]
    parent = {"apiVersion": "v2", "name": "app", "version": "1.0.0", "dependencies": parts}
    (directory / "Chart.yaml").write_text(json.dumps(parent))
    return directory


class Operator:
    """Somebody with a shell, `helm` and `kubectl`, in a namespace with the `restricted` profile."""

    def __init__(self, kubelet: Kubelet, name: str) -> None:
        self.kubelet, self.plane, self.namespace = kubelet, kubelet.plane, name
        self.home = kubelet.directory / "homes" / name
        (self.home / "bin").mkdir(parents=True)
        shutil.copytree(ROOT / "deploy/chart", self.home / "deploy/chart")
        self.password = ""
        shim = shlex.join([sys.executable, "-I", "-S", str(Path(__file__).with_name("kubectl.py"))])
        (self.home / "bin/kubectl").write_text(f'#!/bin/sh\nexec {shim} "$@"\n')
        (self.home / "bin/kubectl").chmod(0o755)
        config = json.loads(self.plane.kubeconfig.read_text())
        config["contexts"][0]["context"]["namespace"] = name
        (self.home / "kubeconfig").touch(0o600)
        (self.home / "kubeconfig").write_text(json.dumps(config))
        programs = (self.home / "bin", require_helm(), Path(sys.executable).parent)
        self.env = {
            "PATH": ":".join([*map(str, programs), os.environ["PATH"]]),
            "HOME": str(self.home),
            "KUBECONFIG": str(self.home / "kubeconfig"),
            "REAL_KUBECTL": str(require_kubernetes() / "kubectl"),
            "PODS": str(kubelet.directory / "names" / name),
        }
        self.plane.create_namespace(name)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.plane.request("PATCH", f"/api/v1/namespaces/{name}", {"metadata": {"labels": labels}})

    def use_password(self, password: str) -> None:
        """Make a password instead of client certificates the default of this operator's chart."""
        self.password, path = password, self.home / "deploy/chart/values.yaml"
        values = yaml.safe_load(path.read_text())
        values["auth"]["rootPasswordSecret"], values["tls"]["clientCertAuth"] = "root", False
        path.write_text(yaml.safe_dump(values))
        self.create("secrets", "root", stringData={"password": password})

    def create(self, plural: str, name: str, **fields) -> None:
        path = f"/api/v1/namespaces/{self.namespace}/{plural}"
        self.plane.request("POST", path, {"metadata": {"name": name}, **fields})

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        command = ["bash", "-euo", "pipefail", "-c", script]
        return run_merged(*command, cwd=self.home, env=self.env, timeout=WAIT_S)

    def run(self, script: str) -> str:
        done = self.attempt(script)
        print(f"$ {script.strip()}\n{done.stdout[:2000]}", flush=True)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def follow(self, heading: str, part: slice = slice(None)) -> None:
        """Run the commands of a section of the chart's pages, and compare their output."""
        steps = [step for step in documented_steps() if step.heading == heading][part]
        assert steps
        for step in steps:
            assert matches(step.shown, self.run(step.command)), step.command

    def wait(self, condition, message: str = ""):
        def checked():
            self.plane.check_running()
            assert not self.kubelet.errors
            return condition()

        return wait_until(checked, message, timeout_s=WAIT_S / 2, interval_s=0.3)

    @property
    def pods(self) -> list[Pod]:
        """All that there have been, oldest first."""
        return [pod for pod in list(self.kubelet.pods.values()) if pod.namespace == self.namespace]

    def pod(self, name: str) -> Pod:
        return self.wait(lambda: {pod.name: pod for pod in self.pods}.get(name), name)

    def wait_for_log(self, name: str, pattern: str) -> str:
        return self.wait(lambda: re.search(pattern, self.pod(name).log), f"{name}: {pattern}")[0]

    def close(self) -> None:
        """Show the logs, which pytest keeps for a failed test, and stop everything."""
        for pod in self.pods:
            lines = pod.log.splitlines()
            shown = [line for line in lines if not line.startswith(("{", "acknowledged"))]
            print(f"--- {pod.name} at {pod.address}", *shown[-25:], *lines[-2:], sep="\n")
        print(self.attempt("kubectl get pods,pvc,events").stdout)
        everything = "statefulsets,deployments,cronjobs,jobs,pods"
        self.attempt(f"kubectl delete {everything} --all --force --wait=false")
        for pod in self.pods:
            pod.delete(0)
