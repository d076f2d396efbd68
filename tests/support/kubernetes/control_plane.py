"""A real kube-apiserver and controller manager on 127.0.0.1, without kubelets or a scheduler."""

import http.client
import json
import os
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.certificates import Certificates
from tests.support.servers import free_port
from tests.support.stock import require_kubernetes
from tests.support.waiting import wait_until

WAIT_S = 240.0
"""Generous: other tests share the cores."""
TOKEN = "test-token"
CONTROLLERS = "namespace,garbagecollector,serviceaccount,deployment,pvc-protection,pv-protection"
CONNECTION_ERRORS = (OSError, http.client.HTTPException)


wait_for_kubernetes = partial(wait_until, timeout_s=WAIT_S, interval_s=0.2)


class ControlPlane:
    def __init__(self, folder: Path, etcd_flags: Sequence[str]) -> None:
        self.folder, self.etcd_flags = folder, list(etcd_flags)
        self._bin = require_kubernetes()
        self.certificates = Certificates(folder / "kubernetes-pki")
        self._port = free_port()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._tls = ssl.create_default_context(cafile=self.certificates.ca)
        self.kubeconfig = folder / "kubeconfig"
        cluster = {
            "server": f"https://127.0.0.1:{self._port}",
            "certificate-authority": str(self.certificates.ca),
        }
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps(config))
        (folder / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n")

    def start_api_server(self, *flags: str) -> None:
        server = self.certificates.server
        self.run(
            "kube-apiserver",
            *self.etcd_flags,
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self._port}",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={server.cert}",
            f"--tls-private-key-file={server.key}",
            f"--token-auth-file={self.folder / 'tokens'}",
            "--service-account-issuer=https://kubernetes.test",
            f"--service-account-key-file={server.cert}",
            f"--service-account-signing-key-file={server.key}",
            "--service-cluster-ip-range=10.96.0.0/24",
            *flags,
        )
        wait_for_kubernetes(self._is_ready, "the API server is not ready")

    def start_controller_manager(self, *flags: str) -> None:
        self.run(
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            f"--controllers={CONTROLLERS}",
            "--leader-elect=false",
            "--secure-port=0",
            "--kube-api-qps=200",
            *flags,
        )

    def stop(self, *names: str) -> None:
        """Stop these programs; by default, all."""
        for process in map(self._processes.pop, names or [*self._processes]):
            process.kill()
            process.wait()

    def check_running(self) -> None:
        for name, process in self._processes.items():
            assert process.poll() is None, (self.folder / f"{name}.log").read_text()[-3000:]

    @contextmanager
    def open(
        self, method: str, path: str, body: Any = None, timeout_s: float = WAIT_S
    ) -> Iterator[http.client.HTTPResponse]:
        patch = "merge-patch+" if method == "PATCH" else ""
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{patch}json"}
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self._port, timeout=timeout_s, context=self._tls
        )
        with closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            with connection.getresponse() as response:
                yield response

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Return the answer to a request that must succeed."""
        with self.open(method, path, body) as response:
            text = response.read()
            assert response.status < 300, (method, path, text)
            return json.loads(text)

    def get(self, path: str) -> Any:
        """Return an object or a list; None: there is none."""

        def answer() -> tuple[int, bytes] | None:
            with self.open("GET", path) as response:
                # Its cache is being filled, or etcd is electing a leader.
                is_transient = response.status in (429, 500, 504)
                return None if is_transient else (response.status, response.read())

        status, text = wait_for_kubernetes(answer, f"{path} is not served")
        assert status in (200, 404), (path, text)
        return json.loads(text) if status == 200 else None

    def create_namespace(self, name: str) -> None:
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
        account = f"/api/v1/namespaces/{name}/serviceaccounts/default"
        wait_for_kubernetes(lambda: self.get(account), "the controller manager does not work")

    def delete(self, path: str) -> None:
        """Delete an object, and wait until its controllers have let it go."""
        self.request("DELETE", path)
        wait_for_kubernetes(lambda: self.get(path) is None, f"{path} is still there")

    def kubectl(self, *words: str, stdin: str = "") -> str:
        done = subprocess.run(
            [self._bin / "kubectl", f"--kubeconfig={self.kubeconfig}", *words],
            env={"PATH": os.defpath, "HOME": str(self.folder)},
            input=stdin,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def run(self, program: str | Path, *flags: str) -> None:
        """Start a program of Kubernetes, or the one at an absolute path, until `stop`."""
        path, env = self._bin / program, {"PATH": f"{os.defpath}:/usr/sbin"}
        with (self.folder / f"{path.name}.log").open("ab") as log:
            self._processes[path.name] = subprocess.Popen(
                [path, *flags], env=env, cwd=self.folder, stdout=log, stderr=log
            )

    def _is_ready(self) -> bool:
        self.check_running()
        try:
            with self.open("GET", "/readyz") as response:
                return response.status == 200
        except CONNECTION_ERRORS:
            return False


@contextmanager
def start_control_plane(folder: Path, *etcd_flags: str) -> Iterator[ControlPlane]:
    plane = ControlPlane(folder, etcd_flags)
    try:
        plane.start_api_server()
        plane.start_controller_manager()
        yield plane
    finally:
        plane.stop()
