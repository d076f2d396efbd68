"""A member that was told to check certificates does so, or does not start."""

import pytest

from kvorum.cli.etcd.flags import load
from kvorum.config.config import Config
from kvorum.config.protection import UnprotectedError
from kvorum.logs.logger import NO_LOG
from tests.support.cases import for_each

PAIR = "cert-file: c, key-file: k"
CA = "trusted-ca-file: ca"
HTTP = "listen-client-urls: http://0.0.0.0:2379\n"
HTTPS = "listen-client-urls: https://0.0.0.0:2379\n"
PEER_HTTPS = "listen-peer-urls: https://0.0.0.0:2380\n"


def client(*keys):
    return f"client-transport-security: {{{', '.join((PAIR, *keys))}}}\n"


def peer(*keys):
    return f"peer-transport-security: {{{', '.join((PAIR, *keys))}}}\n"


def listen(urls):
    return f"--listen-client-urls={urls} --advertise-client-urls={urls} --cert-file=c --key-file=k"


TLS = listen("https://0.0.0.0:2379")
PEER_TLS = "--listen-peer-urls=https://0.0.0.0:2380 --peer-cert-file=c --peer-key-file=k"

REFUSED = [
    # (file, flags and variables, the setting that the error names)
    (f"{HTTPS}{client()}client-cert-auth: true", "", 'key "client-cert-auth"'),
    (f"{HTTPS}{client()}Trusted_CA_File: ca", "", 'key "Trusted_CA_File"'),
    (f"{HTTPS}{client()}clientCertAuth: true", "", 'key "clientCertAuth"'),
    (HTTPS + client(CA, "crlFile: r"), "", "client-transport-security.crlFile"),
    (PEER_HTTPS + peer(CA, "allowedCN: m"), "", "peer-transport-security.allowedCN"),
    (HTTPS + client("trusted-ca-flie: ca"), "", "client-transport-security.trusted-ca-flie"),
    (HTTPS + client("clientcertauth: true"), "", "client-transport-security.clientcertauth"),
    (HTTPS + client("ca-file: ca"), "", "client-transport-security.ca-file"),
    (f"{HTTP}client-transport-secruity: {{{CA}}}", "", "secruity.trusted-ca-file"),
    (HTTP + client(CA), "", "--trusted-ca-file"),
    (HTTPS + client("crl-file: r"), "", "--client-crl-file"),
    (f"{HTTPS}{client(CA)}client-crl-file: r", "", 'key "client-crl-file"'),
    (HTTPS + client(), "--client-cert-auth", "--client-cert-auth beside"),
    (HTTP, "ETCD_TRUSTED_CA_FILE=ca", "ETCD_TRUSTED_CA_FILE beside"),
    (HTTPS + client(CA), "ETCD_CLIENT_CRL_FILE=r", "ETCD_CLIENT_CRL_FILE beside"),
    (PEER_HTTPS + peer("peer-client-cert-auth: true"), "", "security.peer-client-cert-auth"),
    (f"{PEER_HTTPS}{peer(CA)}peer-cert-allowed-cn: m", "", 'key "peer-cert-allowed-cn"'),
    (PEER_HTTPS + peer(CA), "--peer-cert-allowed-hostname=h", "allowed-hostname beside"),
    (PEER_HTTPS + peer("allowed-cn: [m]"), "", "--peer-cert-allowed-cn"),
    ("", f"{listen('http://10.0.0.1:2379')} --client-cert-auth", "--client-cert-auth"),
    ("", f"{listen('http://[::]:2379')} ETCD_TRUSTED_CA_FILE=ca", "--trusted-ca-file"),
    ("", f"{TLS} --client-crl-file=r", "--client-crl-file"),
    ("", f"{TLS} --client-cert-allowed-hostname=h", "--client-cert-allowed-hostname"),
    ("", f"{PEER_TLS} --peer-crl-file=r", "--peer-crl-file"),
]
ACCEPTED = [
    (HTTPS + client(CA, "crl-file: r"), "ETCD_CLIENT_CRL_FILE=r"),
    (PEER_HTTPS + peer(CA, "crl-file: r"), "--peer-crl-file=r"),
    (HTTPS + client("ca-file: ", "nosuch: false", "other: 'false'"), ""),
    (PEER_HTTPS + peer("peer-client-cert-auth: false"), ""),
    (PEER_HTTPS + peer(CA, "peer-client-cert-auth: true"), ""),
    (f"{HTTPS}{client(CA, 'nosuch: 1')}client-cert-auth: true", "--trusted-ca-file=ca"),
    (f"{HTTP}hearbeat-interval: 200", ""),
    (HTTPS + client("tls-min-version: TLS1.3"), ""),
    (HTTP + peer("peer-client-cert-auth: true"), ""),
    (HTTP, "ETCD_NAME=m ETCD_DATA_DIR=d ETCD_CLIENT_CERT_AUTH=false ETCD_TRUSTED_CA_FILE="),
    (HTTPS + client(), "--client-cert-auth=false --client-cert-allowed-hostname="),
    ("", f"{listen('https://0.0.0.0:2379,http://0.0.0.0:4001')} --client-cert-auth"),
    ("", f"{listen('http://127.0.0.2:2379,http://[::1]:2379,unix://s:0')} --client-cert-auth"),
    ("", f"{TLS} --client-cert-auth --listen-metrics-urls=http://0.0.0.0:2381"),
    (
        "",
        f"{listen('http://0.0.0.0:1')} --listen-metrics-urls=https://0.0.0.0:2 --client-cert-auth",
    ),
    ("", "--listen-peer-urls=http://0.0.0.0:2380 --peer-client-cert-auth --peer-cert-allowed-cn=m"),
    ("", f"{TLS} --trusted-ca-file=ca --client-crl-file=r"),
    ("", f"{TLS} --client-cert-allowed-hostname="),
    ("", f"{TLS} ETCD_SERVICE_HOST=10.0.0.1 ETCD_ROOT_PASSWORD=p ETCD_CA_FILE=ca"),
]


def start(tmp_path, text, line):
    flags = [word for word in line.split() if word.startswith("-")]
    variables = dict(word.split("=") for word in line.split() if word not in flags)
    if text:
        (tmp_path / "etcd.yml").write_text(text)
        flags.append(f"--config-file={tmp_path}/etcd.yml")
    return load(flags, variables, NO_LOG)


@for_each("case", REFUSED)
def test_setting_without_its_check_is_named_with_both_ways_out(case, tmp_path):
    with pytest.raises(UnprotectedError, match=f"{case[2]}.*; .*, or remove the setting$"):
        start(tmp_path, *case[:2])


@for_each("case", ACCEPTED)
def test_configuration_in_common_use_is_accepted(case, tmp_path):
    assert isinstance(start(tmp_path, *case), Config)


def test_embedded_member_is_refused_too():
    with pytest.raises(UnprotectedError, match="https client URL"):
        Config(listen_client_urls=("http://0.0.0.0:2379",), client_cert_auth=True)
