"""The settings of common installers start, as on stock, and protect what they ask to protect.

The addresses, the ports and the paths are the test's.
"""

from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.bare_clients import Http1, tls_context
from tests.support.certificates import Certificates
from tests.support.programs import start_program
from tests.support.servers import free_port, server_command
from tests.support.waiting import wait_until

KUBEADM = """
--name=m --data-dir={data} --snapshot-count=10000 --initial-cluster=m=https://{peer}
--listen-client-urls=https://{client} --advertise-client-urls=https://{client}
--listen-peer-urls=https://{peer} --initial-advertise-peer-urls=https://{peer}
--listen-metrics-urls=http://{other}
--cert-file={cert} --key-file={key} --client-cert-auth=true --trusted-ca-file={ca}
--peer-cert-file={cert} --peer-key-file={key} --peer-client-cert-auth=true
--peer-trusted-ca-file={ca}
"""
K3S = """
name: m
data-dir: {data}
listen-client-urls: https://{client}
listen-metrics-urls: http://{other}
advertise-client-urls: https://{client}
listen-peer-urls: https://{peer}
initial-advertise-peer-urls: https://{peer}
initial-cluster: m=https://{peer}
heartbeat-interval: 500
election-timeout: 5000
logger: zap
log-outputs: [stderr]
client-transport-security:
  {{cert-file: {cert}, key-file: {key}, client-cert-auth: true, trusted-ca-file: {ca}}}
peer-transport-security:
  {{cert-file: {cert}, key-file: {key}, client-cert-auth: true, trusted-ca-file: {ca}}}
"""
PLAIN = """
ETCD_NAME=m ETCD_DATA_DIR={data} ETCD_INITIAL_CLUSTER=m=http://{peer}
ETCD_LISTEN_PEER_URLS=http://{peer} ETCD_INITIAL_ADVERTISE_PEER_URLS=http://{peer}
ETCD_LISTEN_CLIENT_URLS=http://{client} ETCD_ADVERTISE_CLIENT_URLS=http://{client}
"""
DEBIAN = "ETCD_NAME=host ETCD_DATA_DIR={data}-unused"
BITNAMI = f"""{PLAIN}
ETCD_ROOT_PASSWORD=secret ETCD_ON_K8S=yes ETCD_SERVICE_HOST=10.0.0.1 ETCD_PORT=tcp://10.0.0.1:2379
ETCD_CLIENT_CERT_AUTH=false ETCD_AUTO_TLS=false ETCD_PEER_AUTO_TLS=false ETCD_TRUSTED_CA_FILE=
"""
BITNAMI_TLS = BITNAMI.replace("http://{client}", "https://{client}")
BITNAMI_TLS += """
ETCD_CERT_FILE={cert} ETCD_KEY_FILE={key} ETCD_CLIENT_CERT_AUTH=true ETCD_TRUSTED_CA_FILE={ca}
"""
PATRONI = f"{PLAIN} ETCD_INITIAL_CLUSTER_STATE=new ETCD_INITIAL_CLUSTER_TOKEN=pg-cluster"
INSTALLERS = {
    # (flags and variables, configuration file)
    "kubeadm": (KUBEADM, ""),
    "k3s": ("", K3S),
    "Debian with a file": (DEBIAN, f"{K3S}  \nhearbeat-interval: 200"),
    "Bitnami": (BITNAMI, ""),
    "Bitnami with mTLS": (BITNAMI_TLS, ""),
    "Patroni": (PATRONI, ""),
}


@pytest.mark.parametrize("kind", ["kvorum", pytest.param("stock3.6", marks=pytest.mark.extended)])
@pytest.mark.parametrize("installer", INSTALLERS)
def test_member_starts(installer: str, kind: str, certificates: Certificates, tmp_path: Path):
    port, pair = free_port(), certificates.server
    ports = {"client": port, "peer": free_port(), "other": free_port()}
    values = {name: f"127.0.0.1:{number}" for name, number in ports.items()}
    values |= {"data": tmp_path / "d", "cert": pair.cert, "key": pair.key, "ca": certificates.ca}
    line, text = (template.format(**values) for template in INSTALLERS[installer])
    flags = [word for word in line.split() if word.startswith("-")]
    variables = dict(word.split("=", 1) for word in line.split() if word not in flags)
    if text:
        (tmp_path / "config").write_text(text)
        flags.append(f"--config-file={tmp_path}/config")

    def serves(tls) -> bool:
        with suppress(OSError), Http1(port, tls) as http:
            http.request("GET /version")
            return http.response()[0] == 200
        return False

    has_tls, log = "https" in line + text, tmp_path / "log"
    with start_program(*server_command(kind), *flags, log=log, env=variables):
        context = tls_context(certificates.ca, certificates.client) if has_tls else None
        wait_until(lambda: serves(context), log.read_text)
        assert not (has_tls and serves(tls_context(certificates.ca, None)))
