"""A stand-in for the kubelets and the volume provisioner. It knows only what the API tells it.

Each Pod gets a network namespace with an address that no Pod has had, and each container mount, PID
and host name namespaces. The image is this machine's /usr and the working tree, read-only. A Pod
with a field that is not in `IMPLEMENTED` fails the test. Limits and seccomp are not enforced.
"""

import base64
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from contextlib import closing, suppress
from datetime import UTC, datetime
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from tests.support.kubernetes.control_plane import CONNECTION_ERRORS, ControlPlane
from tests.support.network.namespace import Namespace
from tests.support.stock import STOCK

ROOT = Path(__file__).parents[3]
NODE_ADDRESS, POD_NETWORK = "10.0.0.1", "10.244.0.0/16"
IMAGE_ENV = {
    "PATH": f"{Path(sys.executable).parent}:/usr/bin",
    "HOME": "/",
    "ETCD_EMULATED_VERSION": "3.6",
}
IMAGE_PATHS = ("/usr", "/bin", "/lib", "/lib64", sys.base_prefix, sys.prefix, str(ROOT))
IMAGE_PATHS += (str(STOCK.resolve()),)
IMPLEMENTED = {
    "pod": """containers volumes hostname subdomain restartPolicy terminationGracePeriodSeconds
        securityContext serviceAccount serviceAccountName automountServiceAccountToken dnsPolicy
        enableServiceLinks nodeName schedulerName priority preemptionPolicy tolerations
        topologySpreadConstraints""",
    "container": """name image imagePullPolicy command args env ports volumeMounts resources
        securityContext startupProbe livenessProbe readinessProbe terminationMessagePath
        terminationMessagePolicy""",
    "security": """runAsNonRoot runAsUser runAsGroup fsGroup fsGroupChangePolicy seccompProfile
        allowPrivilegeEscalation readOnlyRootFilesystem capabilities""",
    "probe": "httpGet periodSeconds timeoutSeconds failureThreshold successThreshold",
    "mount": "name mountPath readOnly",
    "volume": "name emptyDir secret projected persistentVolumeClaim",
    "secret": "secretName defaultMode optional items",
}


def implemented(kind: str, fields: dict) -> dict:
    assert not (unknown := fields.keys() - IMPLEMENTED[kind].split()), f"{kind}: {unknown}"
    return fields


def ip(*lines: str, namespace: Namespace | None = None) -> None:
    command = [*(namespace.command() if namespace else ()), "ip", "-batch", "-"]
    subprocess.run(command, input="\n".join(lines), text=True, check=True)


class Kubelet:
    def __init__(self, plane: ControlPlane, directory: Path) -> None:
        self.plane, self.directory = plane, directory
        self.pods: dict[str, Pod] = {}
        self.sources: dict[str, Path] = {}
        """The `src` in the images of earlier releases, by version."""
        self.images: dict[str, Any] = {}
        """Real images, by name (tests/release/test_image.py). If there are any, no other runs."""
        self.readiness_gate = lambda: True
        """A container that has started is not ready until this holds."""
        self.teardown_gate = lambda pod: True
        """A Pod whose container has ended refuses connections until this holds, then drops them."""
        self.errors: list[BaseException] = []
        self.numbers = itertools.count(2)
        self._is_stopping = False
        for kind, handle in (("pods", self._on_pod), ("persistentvolumeclaims", self._on_claim)):
            self.in_thread(self._watch, kind, handle)

    def in_thread(self, work, *args) -> threading.Thread:
        def run():
            try:
                work(*args)
            except BaseException as error:
                if not self._is_stopping:
                    self.errors.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def send(self, method: str, path: str, body=None):
        """Return the response; None if the object is gone, or another has taken its name."""
        with self.plane.open(method, path, body) as response:
            text = response.read()
        is_gone = response.status in (404, 409) or b"metadata.uid" in text[:400]
        assert response.status < 300 or is_gone, (path, text)
        return json.loads(text) if response.status < 300 else None

    def _watch(self, kind, handle):
        while not self._is_stopping:
            with self.plane.open("GET", f"/api/v1/{kind}?watch=true", timeout_s=None) as events:
                for event in map(json.loads, events):
                    if event["type"] != "ERROR":
                        handle(event["type"] == "DELETED", event["object"])

    def _on_claim(self, is_deleted, claim):
        metadata, spec = claim["metadata"], claim["spec"]
        path = self.directory / "volumes" / metadata["uid"]
        if not is_deleted and not path.exists():
            path.mkdir(parents=True)
            volume = {
                "accessModes": spec["accessModes"],
                "storageClassName": spec.get("storageClassName", ""),
                "capacity": spec["resources"]["requests"],
                "claimRef": {key: metadata[key] for key in ("name", "namespace", "uid")},
                "hostPath": {"path": str(path)},
            }
            body = {"metadata": {"name": metadata["uid"]}, "spec": volume}
            self.send("POST", "/api/v1/persistentvolumes", body)

    def _on_pod(self, is_deleted, pod):
        uid, grace_s = pod["metadata"]["uid"], pod["metadata"].get("deletionGracePeriodSeconds")
        if uid not in self.pods and "nodeName" in pod["spec"] and not self._is_stopping:
            self.pods[uid] = Pod(self, pod)
        if uid in self.pods and (is_deleted or grace_s is not None):
            self.pods[uid].delete(0 if is_deleted else grace_s)

    def stop(self) -> None:
        self._is_stopping = True
        for pod in list(self.pods.values()):
            pod.delete(0)
        for pod in list(self.pods.values()):
            pod.thread.join()


class Pod:
    def __init__(self, kubelet: Kubelet, pod: dict) -> None:
        self._kubelet, self.metadata, self._spec = kubelet, pod["metadata"], pod["spec"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]
        self._api = f"/api/v1/namespaces/{self.namespace}"
        self._own = kubelet.directory / "pods" / self.metadata["uid"]
        self._shown = kubelet.directory / "names" / self.namespace / self.name
        self._number = next(kubelet.numbers)
        self.address = f"10.244.{self._number // 250}.{self._number % 250 + 1}"
        self._deleted, self._kill_at_s = threading.Event(), float("inf")
        self.restarts, self.was_killed = 0, False
        self.grace_s = self._spec["terminationGracePeriodSeconds"]
        self.thread = kubelet.in_thread(self._live)

    @property
    def log(self) -> str:
        return (self._own / "log").read_text() if (self._own / "log").exists() else ""

    def delete(self, grace_s: float) -> None:
        self._kill_at_s = min(self._kill_at_s, time.monotonic() + grace_s)
        self._deleted.set()

    def _live(self):
        (self._container,) = implemented("pod", self._spec)["containers"]
        implemented("container", self._container)
        assert (self._spec["dnsPolicy"], self._spec["enableServiceLinks"]) == (
            "ClusterFirst",
            False,
        )
        self._security = implemented("security", self._spec["securityContext"])
        implemented("security", self._container["securityContext"])
        (self._own / "root").mkdir(parents=True)
        while not (volumes := self.prepare_volumes()) and not self._deleted.wait(0.5):
            pass
        if not self._deleted.is_set():
            with closing(Namespace()) as network:
                self._connect(network)
                self._write_spec(volumes)
                while (code := self._run(network)) or self._spec["restartPolicy"] == "Always":
                    if self._deleted.wait(1):
                        break
                    self.restarts += 1
                while not self._kubelet.teardown_gate(self) and time.monotonic() < self._kill_at_s:
                    time.sleep(0.1)
                ip(f"link delete pod{self._number}")
            self._report("Failed" if code else "Succeeded", is_ready=False)
        self._deleted.wait()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        self._kubelet.send("DELETE", f"{self._api}/pods/{self.name}", options)

    def _connect(self, network):
        device, inside = f"pod{self._number}", f"/proc/{os.getpid()}/fd/{network.fd}"
        ip(
            f"link add name {device} up type veth peer name eth0 netns {inside}",
            f"route add {self.address} dev {device}",
        )
        ip(
            f"address add {self.address}/32 dev eth0",
            "link set eth0 up",
            f"route add default via {NODE_ADDRESS} dev eth0 onlink",
            namespace=network,
        )

    def prepare_volumes(self) -> dict[str, Path] | None:
        """Create the volumes, or bring their content up to date. None: a Secret is missing."""
        paths = {}
        for volume in self._spec["volumes"]:
            path = self._own / "volumes" / implemented("volume", volume)["name"]
            if claim := volume.get("persistentVolumeClaim"):
                bound = self._get(f"persistentvolumeclaims/{claim['claimName']}")
                path = self._kubelet.directory / "volumes" / bound["spec"]["volumeName"]
            path.mkdir(parents=True, exist_ok=True)
            os.chown(path, 0, self._security["fsGroup"])
            path.chmod(0o2775)
            if secret := volume.get("secret"):
                files = self._secret(implemented("secret", secret)["secretName"])
                if not (files or secret.get("optional")):
                    return None
                if "items" in secret:
                    files = {item["path"]: files[item["key"]] for item in secret["items"]}
                self._project(path, files, secret["defaultMode"])
            elif "projected" in volume:
                self._project(path, self._account_files(), volume["projected"]["defaultMode"])
            paths[volume["name"]] = path
        return paths

    def _get(self, path):
        return self._kubelet.send("GET", f"{self._api}/{path}")

    def _secret(self, name):
        stored = self._get(f"secrets/{name}") or {"data": {}}
        return {key: base64.b64decode(text) for key, text in stored["data"].items()}

    def _account_files(self):
        path = f"{self._api}/serviceaccounts/{self._spec['serviceAccountName']}/token"
        token = self._kubelet.send("POST", path, {"spec": {}})["status"]["token"]
        files = {"token": token, "namespace": self.namespace}
        files |= self._get("configmaps/kube-root-ca.crt")["data"]
        return {name: text.encode() for name, text in files.items()}

    def _project(self, path, files, mode):
        """Replace all files at once, through a link, as the kubelet does."""
        version = path / f"..{next(self._kubelet.numbers)}"
        version.mkdir()
        for name, content in files.items():
            (version / name).write_bytes(content)
            (version / name).chmod(mode)
            with suppress(FileExistsError):
                (path / name).symlink_to(f"..data/{name}")
        (path / "..new").symlink_to(version.name)
        (path / "..new").rename(path / "..data")

    def _write_spec(self, volumes):
        env = {"KUBERNETES_SERVICE_HOST": "10.96.0.1", "KUBERNETES_SERVICE_PORT": "443"}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda match: env.get(match[1], match[0]), text)

        for variable in self._container.get("env", ()):
            source = variable.get("valueFrom", {})
            if key := source.get("secretKeyRef"):
                env[variable["name"]] = self._secret(key["name"])[key["key"]].decode()
            elif source:
                field = source["fieldRef"]["fieldPath"].removeprefix("metadata.")
                env[variable["name"]] = self.metadata[field]
            else:
                env[variable["name"]] = expand(variable.get("value", ""))
        mounts = [
            (str(volumes[one["name"]]), one["mountPath"], one.get("readOnly", False))
            for one in (implemented("mount", one) for one in self._container["volumeMounts"])
        ]
        root, paths, image_env = "", sorted(IMAGE_PATHS), IMAGE_ENV
        if self._kubelet.images:
            image = self._kubelet.images[self._container["image"]]
            root, paths = str(image.root), ["/usr", "/bin", "/lib", "/lib64", "/opt"]
            image_env = {"HOME": "/"} | dict(one.split("=", 1) for one in image.config["Env"])
        mounts += [(root + path, path, True) for path in paths if Path(root + path).exists()]
        if old := self._kubelet.sources.get(self._container["image"].rpartition("-")[2]):
            mounts.append((str(old), str(ROOT / "src"), True))
        own_name = f"{self.name}.{self._spec.get('subdomain')}.{self.namespace}.svc.cluster.local"
        security, domains = self._security, f"{self.namespace}.svc.cluster.local svc.cluster.local"
        spec = {
            "root": str(self._own / "root"),
            "hostname": self._spec.get("hostname", self.name),
            "mounts": [*mounts, ("/dev", "/dev", False)],
            "etc": {
                "resolv.conf": f"nameserver {NODE_ADDRESS}\nsearch {domains}\noptions ndots:5\n",
                "hosts": f"127.0.0.1 localhost\n{self.address} {own_name}\n",
            },
            "user": [
                *(f"--reuid={security['runAsUser']}", f"--regid={security['runAsGroup']}"),
                *(f"--groups={security['fsGroup']}", "--no-new-privs", "--pdeathsig=KILL"),
            ],
            "command": [*map(expand, self._container["command"] + self._container.get("args", []))],
            "env": image_env | env,
        }
        (self._own / "spec").write_text(json.dumps(spec))
        self._shown.parent.mkdir(parents=True, exist_ok=True)
        self._shown.unlink(missing_ok=True)
        self._shown.symlink_to(self._own)

    def _run(self, network) -> int:
        command = [*network.command(), "setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--uts"]
        command += ["--pid", "--kill-child", sys.executable, "-I", "-S"]
        command += [Path(__file__).with_name("container.py"), self._own / "spec"]
        with (self._own / "log").open("ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        (self._own / "pid").write_text(str(process.pid))
        self._report("Running", is_ready="readinessProbe" not in self._container)
        self._kubelet.in_thread(self._probe_all, process)
        is_terminated = False
        while process.poll() is None:
            if time.monotonic() > self._kill_at_s:
                self.was_killed = True
                self._signal(process, signal.SIGKILL)
            elif self._deleted.is_set() and not is_terminated:
                is_terminated = self._signal(process, signal.SIGTERM)
            time.sleep(0.1)
        self._report("Running", is_ready=False)
        return process.returncode

    def _signal(self, process, number) -> bool:
        with suppress(OSError, ValueError):  # the container has not started yet, or has ended
            pid = int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())
            # PID 1 misses a signal without a handler, and is `container.py` at first.
            caught = re.findall(r"SigCgt:\s*(\w+)", Path(f"/proc/{pid}/status").read_text())
            if number == signal.SIGKILL or int(caught[0], 16) >> (number - 1) & 1:
                os.kill(pid, number)
                return True
        return False

    def _probe_all(self, process):
        def kill_unless_deleted(is_healthy):
            if not (is_healthy or self._deleted.is_set()):
                self._signal(process, signal.SIGKILL)

        def watch_liveness():
            for is_alive in self._verdicts("livenessProbe", process):
                kill_unless_deleted(is_alive)

        kill_unless_deleted(next(self._verdicts("startupProbe", process), True))
        self._kubelet.in_thread(watch_liveness)
        while process.poll() is None and not self._kubelet.readiness_gate():
            time.sleep(0.1)
        for is_ready, _ in itertools.groupby(self._verdicts("readinessProbe", process)):
            self._report("Running", is_ready=is_ready)

    def _verdicts(self, name, process):
        """Yield True for each success, and False for each failure from the threshold on."""
        probe, failures = implemented("probe", self._container.get(name, {})), 0
        ports = {port["name"]: port["containerPort"] for port in self._container.get("ports", ())}
        while probe and process.poll() is None:
            target, timeout_s = probe["httpGet"], probe["timeoutSeconds"]
            assert (target.keys(), target["scheme"]) == ({"path", "port", "scheme"}, "HTTP")
            connection = HTTPConnection(self.address, ports[target["port"]], timeout=timeout_s)
            failures += 1
            with closing(connection), suppress(*CONNECTION_ERRORS):
                connection.request("GET", target["path"])
                failures *= connection.getresponse().status >= 400
            if process.poll() is None and not 0 < failures < probe["failureThreshold"]:
                yield not failures
            time.sleep(probe["periodSeconds"])

    def _report(self, phase, *, is_ready):
        now = f"{datetime.now(UTC):%FT%TZ}"
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self.address, "podIPs": [{"ip": self.address}]}
        status["conditions"] = [ready]
        body = {"metadata": {"uid": self.metadata["uid"]}, "status": status}
        self._kubelet.send("PATCH", f"{self._api}/pods/{self.name}/status", body)
