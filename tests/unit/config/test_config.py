from pathlib import Path
from typing import Any

import pytest

from kvorum.config.config import Config
from kvorum.errors import ConfigError
from kvorum.proto.versions import Version
from tests.support.cases import for_each


def test_default_config_uses_standard_ports() -> None:
    config = Config()
    assert config.listen_client_urls == ("http://localhost:2379",)
    assert config.initial_advertise_peer_urls == ("http://localhost:2380",)
    assert config.data_path == Path("default.etcd")
    assert config.wal_path == Path("default.etcd/member/wal")
    assert config.snap_path == Path("default.etcd/member/snap")
    assert (config.election_ticks, config.request_timeout_s) == (10, 7.0)
    assert config.version == Version(3, 6, 18)


def test_advertise_urls_default_to_listen_urls() -> None:
    config = Config(
        name="a",
        listen_client_urls=("http://127.0.0.1:0",),
        listen_peer_urls=("http://127.0.0.1:1",),
    )
    assert config.advertise_client_urls == ("http://127.0.0.1:0",)
    assert config.initial_advertise_peer_urls == ("http://127.0.0.1:1",)
    assert config.data_path == Path("a.etcd")


def test_url_lists_accept_any_spelling() -> None:
    urls: Any = "http://127.0.0.1:2,http://127.0.0.1:1"
    assert Config(listen_client_urls=urls).listen_client_urls == (
        "http://127.0.0.1:1",
        "http://127.0.0.1:2",
    )


def test_single_string_becomes_a_list() -> None:
    one: Any = "a.example"
    config = Config(host_whitelist=one, discovery_endpoints=one, discovery_token="t", cors=one)
    assert config.host_whitelist == ("a.example",)
    assert config.discovery_endpoints == ("a.example",)
    assert config.cors == ("a.example",)


def test_zero_selects_default_as_in_etcd() -> None:
    config = Config(
        snapshot_count=0,
        snapshot_catchup_entries=0,
        backend_batch_interval_s=0,
        backend_batch_limit=0,
        compaction_batch_limit=0,
        compaction_sleep_interval_s=0,
        watch_progress_notify_interval_s=0,
        max_concurrent_streams=0,
    )
    assert config == Config()


def test_progress_notify_interval_is_at_least_100_ms() -> None:
    config = Config(watch_progress_notify_interval_s=0.001)
    assert config.watch_progress_notify_interval_s == 0.1


def test_quota_defaults_to_2_gib_and_negative_disables_it() -> None:
    assert Config().quota_bytes == 2 * 1024**3
    assert Config(quota_backend_bytes=5).quota_bytes == 5
    assert Config(quota_backend_bytes=-1).quota_bytes == 0


@for_each(
    ("wrong", "refusal"),
    [
        ({"heartbeat_interval_ms": 0}, "--heartbeat-interval must be >0 (set to 0ms)"),
        ({"election_timeout_ms": 0}, "--election-timeout must be >0 (set to 0ms)"),
        (
            {"election_timeout_ms": 400},
            "--election-timeout[400ms] should be at least as 5 times as "
            "--heartbeat-interval[100ms]",
        ),
        (
            {"election_timeout_ms": 60_000},
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (
            {"listen_client_urls": ("http://foo:1",)},
            "expected IP in URL for binding (http://foo:1)",
        ),
        (
            {"listen_client_urls": ("http://:2379",)},
            "expected IP in URL for binding (http://:2379)",
        ),
        (
            {"advertise_client_urls": ("http://:1",)},
            '--advertise-client-urls "http://:1" must be "host:port" '
            "(unexpected empty host (http://:1))",
        ),
        (
            {"initial_advertise_peer_urls": ("http://:2380",)},
            '--initial-advertise-peer-urls "http://:2380" must be "host:port" '
            "(unexpected empty host (http://:2380))",
        ),
        (
            {"listen_client_urls": ("https://127.0.0.1:1",)},
            "TLS key/cert (--cert-file, --key-file) must be provided for client url "
            "https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            {"listen_peer_urls": ("unixs://p.sock",)},
            "cannot listen on TLS for p.sock: KeyFile and CertFile are not presented "
            "(--peer-key-file, --peer-cert-file)",
        ),
        (
            {"listen_metrics_urls": ("https://127.0.0.1:1",)},
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        ({"listen_client_urls": ("unix://",)}, "URL must name the file of a socket: unix://"),
        (
            {
                "listen_client_urls": ("http://127.0.0.1:2379",),
                "listen_client_http_urls": ("http://127.0.0.1:2379",),
            },
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url"
            " http://127.0.0.1:2379",
        ),
        (
            {"listen_metrics_urls": ("http://foo:1",)},
            "expected IP in URL for binding (http://foo:1)",
        ),
        (
            {"warning_apply_duration_s": -1.0},
            "--warning-apply-duration must not be negative",
        ),
        ({"initial_cluster_state": "old"}, 'unexpected clusterState "old"'),
        ({"v2_deprecation": "x"}, 'invalid value "x" for --v2-deprecation'),
        (
            {"tls_min_version": "TLS1.3", "tls_max_version": "TLS1.2"},
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            {"tls_min_version": "TLS1.3", "cipher_suites": ("TLS_AES_128_GCM_SHA256",)},
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (
            {"lease_checkpoint_persist": True},
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate "
            "LeaseCheckpoint",
        ),
        ({"emulated_version": "3.8"}, None),
        ({"max_txn_ops": -1}, "--max-txn-ops must not be negative"),
        ({"backend_batch_interval_s": -0.5}, "--backend-batch-interval must not be negative"),
        ({"listen_client_urls": ("foo",)}, None),
        ({"log_outputs": ("stdout", "systemd/journal")}, None),
    ],
)
def test_invalid_config_has_etcds_error(wrong: dict[str, Any], refusal: str | None) -> None:
    with pytest.raises(ConfigError) as caught:
        Config(**wrong)
    assert refusal is None or str(caught.value) == refusal


def test_addresses_of_both_families_may_be_bound() -> None:
    config = Config(listen_client_urls=("http://[::1]:1", "http://0.0.0.0:2"))
    assert len(config.listen_client_urls) == 2
