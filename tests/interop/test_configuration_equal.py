"""One configuration, given to stock and to us: what is taken, what is warned of, what is told."""

import json
from pathlib import Path
from typing import Any

import pytest

from kvorum.config.deprecated import DEPRECATED
from tests.support.servers import free_port, start_server

SAMPLE = """
name: default
data-dir:
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://127.0.0.1:{peer}
listen-client-urls: http://127.0.0.1:{client}
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://127.0.0.1:{peer}
advertise-client-urls: http://127.0.0.1:{client}
discovery:
discovery-fallback: proxy
discovery-proxy:
discovery-srv:
initial-cluster: default=http://127.0.0.1:{peer}
initial-cluster-token: etcd-cluster
initial-cluster-state: new
strict-reconfig-check: false
enable-v2: true
enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
proxy-refresh-interval: 30000
proxy-dial-timeout: 1000
proxy-write-timeout: 5000
proxy-read-timeout: 0
client-transport-security: {{cert-file: , key-file: , client-cert-auth: false, trusted-ca-file: ,
                             auto-tls: false}}
peer-transport-security: {{cert-file: , key-file: , client-cert-auth: false, trusted-ca-file: ,
                           auto-tls: false}}
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: '1'
cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384]
tls-min-version: TLS1.2
tls-max-version: TLS1.3
"""
"""The keys of the sample that etcd ships, with its values but for the ports."""

OURS = "kvorum"
DIFFER = {
    *("ts", "caller", "etcd-version", "git-sha", "go-version"),
    *("data-dir", "wal-dir", "wal-dir-dedicated", "member-dir"),
    *("listen-peer-urls", "listen-client-urls", "advertise-client-urls"),
}
"""What two servers have of their own."""
V2_PHASES = ["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]
STARTING = "starting an etcd server"


def events(kind: str, *flags: str) -> list[dict[str, Any]]:
    """What a member logs until it serves."""
    with start_server(kind, extra_flags=flags) as server:
        log = server.wait_log("ready to serve client requests")
    return [json.loads(line) for line in log.splitlines() if line[:1] == "{"]


@pytest.mark.parametrize("version", ["", "3.5", "3.6"], ids=["kvorum", "stock3.5", "stock3.6"])
def test_sample_config_file_starts_member(version: str, tmp_path: Path) -> None:
    client, peer = free_port(), free_port()
    path = tmp_path / "etcd.conf.yml"
    path.write_text(SAMPLE.format(client=client, peer=peer))
    text = path.read_text().replace("data-dir:", f"data-dir: {tmp_path}/data", 1)
    path.write_text(text)
    kind = f"stock{version}" if version else OURS
    with start_server(kind, extra_flags=[f"--config-file={path}"], client_port=client) as server:
        server.wait_log("ready to serve client requests")


def test_deprecated_flag_warnings_match_stock() -> None:
    """Each with a value that changes nothing; two runs, for some exclude each other."""
    values = {
        "experimental-distributed-tracing-address": "localhost:4317",
        "experimental-distributed-tracing-instance-id": "",
        "experimental-distributed-tracing-service-name": "etcd",
        "experimental-enable-distributed-tracing": "false",
        "experimental-memory-mlock": "false",
        "experimental-compact-hash-check-enabled": "false",
        "experimental-txn-mode-write-with-shared-buffer": "true",
        "v2-deprecation": "write-only",
    }
    flags = []
    for name in DEPRECATED:
        is_time = name.endswith(("-time", "-interval", "-duration"))
        flags.append(f"--{name}={values.get(name, '1m' if is_time else '5')}")

    def warnings(kind: str) -> set[str]:
        told = [one["msg"] for one in events(kind, *flags) if one["level"] == "warn"]
        return {text for text in told if "deprecated" in text}

    ours = warnings(OURS)
    assert ours == set(DEPRECATED.values())
    assert ours == warnings("stock3.6")


@pytest.mark.parametrize("phase", V2_PHASES)
def test_v2_deprecation_phases_match_stock(phase: str) -> None:
    flag = f"--v2-deprecation={phase}"
    for kind in (OURS, "stock3.6"):
        (start,) = [one for one in events(kind, flag) if one["msg"] == STARTING]
        enforced = phase if phase == "write-only-skip-check" else "write-only"
        assert start["v2-deprecation"] == enforced


@pytest.mark.parametrize("version", ["3.5", "3.6"])
def test_startup_log_fields_match_stock(version: str, tmp_path: Path) -> None:
    flags = [
        "--initial-advertise-peer-urls=http://127.0.0.1:7",
        "--initial-cluster=m1=http://127.0.0.1:7",
        "--snapshot-count=777",
        "--auto-compaction-retention=90m",
        "--corrupt-check-time=7m" if version == "3.6" else "--experimental-corrupt-check-time=7m",
        "--quota-backend-bytes=7000000",
        "--cors=http://b:1,http://a:1",
        "--host-whitelist=b,127.0.0.1",
        f"--wal-dir={tmp_path}/{{}}",
    ]
    found = []
    for kind in (OURS, f"stock{version}"):
        more = [f"--emulated-version={version}"] if kind == OURS else []
        told = events(kind, *(flag.format(len(found)) for flag in flags), *more)
        (start,) = [one for one in told if one["msg"] == STARTING]
        found.append(start)
    ours, stocks = found
    assert list(ours) == list(stocks)
    differ = {name for name in stocks if ours[name] != stocks[name]}
    assert differ <= DIFFER
