"""`etcd grpc-proxy start`."""

import asyncio
import signal
import socket
from dataclasses import replace
from pathlib import Path

import uvloop

from kvorum.cli import die_of, is_init
from kvorum.cli.etcd.process import bind_to, cannot_start, notify_init_daemon
from kvorum.cli.etcd.proxy_flags import add_flags
from kvorum.cli.shared.cobra import Context, command
from kvorum.client.calls.tls import TlsOptions
from kvorum.client.client import Client
from kvorum.client.options import ClientOptions
from kvorum.cluster.urls import parse_url, split_host_port
from kvorum.config.config import Config
from kvorum.config.tls import check_tls
from kvorum.embed.open_files import (
    client_connections_max,
    raise_file_limit,
    reserved_connections_max,
)
from kvorum.errors import ConfigError
from kvorum.golang.text import NS_PER_S
from kvorum.logs.line_queue import flush_logs
from kvorum.logs.logger import Level, Logger
from kvorum.logs.outputs import early_logger
from kvorum.logs.python_warnings import route_warnings
from kvorum.proxy.discovery import discover
from kvorum.proxy.proxy import Proxy, ProxyOptions
from kvorum.runtime.threads import start_call
from kvorum.tls.contexts import TlsServer
from kvorum.tls.handshakes import Secured
from kvorum.tls.info import TlsInfo
from kvorum.tls.pem import read_chain
from kvorum.tls.self_signed import self_signed_pair


@command("start", "", "Start the gRPC proxy")
def start(call: Context) -> None:
    log = early_logger()
    route_warnings(log)
    if call.get_bool("debug"):
        log.set_level(Level.DEBUG)
    raise_file_limit()
    try:
        check_flags(call)
        sockets = Sockets(call, log)
        log.info("listening for gRPC proxy client requests", address=call.get_str("listen-addr"))
        try:
            ends_by = uvloop.run(_serve(call, sockets, log))
        finally:
            sockets.close()
    except ConfigError as error:
        raise cannot_start(error) from None
    if not is_init():  # there it exits with 0, like a member
        flush_logs()
        die_of(ends_by)


add_flags(start)


def check_flags(call: Context) -> None:
    """Reject invalid flag combinations.

    Raises:
        ConfigError: With stock's text.
    """
    prefix, ttl_s = call.get_str("resolver-prefix"), call.get_int("resolver-ttl")
    if prefix and ttl_s < 1:
        raise ConfigError(f"invalid resolver-ttl {ttl_s}")
    if ttl_s and not prefix:
        raise ConfigError('invalid resolver-prefix ""')
    if prefix and not call.get_str("advertise-client-url"):
        raise ConfigError('invalid advertise-client-url ""')
    if call.get_str("experimental-leasing-prefix"):
        raise ConfigError(
            "--experimental-leasing-prefix is not supported by this version of Kvorum; "
            "without it, serializable reads are cached for a second"
        )
    for name in ("max-send-bytes", "max-recv-bytes"):
        if call.get_int(name) < 0:
            raise ConfigError(f"--{name} must not be negative")


class Sockets:
    """The proxy's listening sockets and their TLS settings."""

    def __init__(self, call: Context, log: Logger) -> None:
        """Bind the sockets.

        Raises:
            ConfigError: An address is unavailable, or a TLS file is unusable.
        """
        address, metrics = call.get_str("listen-addr"), call.get_str("metrics-addr")
        self.secured: dict[socket.socket, Secured] = {}
        info = _tls_info(call, split_host_port(address)[0], log)
        tls = None
        if info is not None:
            log.info("gRPC proxy server TLS", tls_info=str(info))
            tls = TlsServer(info, log)
        self.clients = bind_to(address)
        if tls is not None:
            self.secured[self.clients] = Secured(tls)
        self.metrics: socket.socket | None = None
        if metrics:
            url = parse_url(metrics)
            self.metrics = bind_to(url.address)
            log.info("gRPC proxy listening for metrics", address=metrics)
            if url.secure:
                if tls is None:
                    raise ConfigError(
                        f"{metrics}: an https address requires --cert-file or --auto-tls"
                    )
                self.secured[self.metrics] = Secured(tls)

    def close(self) -> None:
        self.clients.close()
        if self.metrics is not None:
            self.metrics.close()


def _tls_info(call: Context, host: str, log: Logger) -> TlsInfo | None:
    """Return the TLS settings for clients, or None for plaintext."""
    info = TlsInfo(
        cert_file=call.get_str("cert-file"),
        key_file=call.get_str("key-file"),
        trusted_ca_file=call.get_str("trusted-ca-file"),
        crl_file=call.get_str("client-crl-file"),
        cipher_suites=tuple(call.get_strings("listen-cipher-suites")),
        min_version=call.get_str("tls-min-version"),
        max_version=call.get_str("tls-max-version"),
    )
    check_tls(
        Config(
            tls_min_version=info.min_version,
            tls_max_version=info.max_version,
            cipher_suites=info.cipher_suites,
        )
    )
    if call.get_bool("auto-tls") and not info.cert_file:
        directory = Path(call.get_str("data-dir"), "fixtures", "proxy")
        years = call.get_int("self-signed-cert-validity")
        cert, key = self_signed_pair(directory, [host], years, log)
        return replace(info, cert_file=str(cert), key_file=str(key), is_self_signed=True)
    return info if info.files or info.crl_file else None


def _endpoints(call: Context, log: Logger) -> list[str]:
    """Return the members' endpoints. Blocks on SRV discovery.

    Raises:
        ConfigError: There are no SRV records, or the CA file is unusable.
    """
    if not (domain := call.get_str("discovery-srv")):
        return call.get_strings("endpoints")
    suffix, insecure = call.get_str("discovery-srv-name"), call.get_bool("insecure-discovery")
    return list(discover(domain, suffix, call.get_str("cacert"), insecure=insecure, log=log))


def _client(call: Context, endpoints: list[str], log: Logger) -> tuple[Client, TlsOptions | None]:
    """Create the upstream client, and return it with its TLS options.

    Raises:
        ConfigError: There are no endpoints, or a TLS file is unusable.
    """
    ca_file = call.get_str("cacert")
    files = (ca_file or None, call.get_str("cert") or None, call.get_str("key") or None)
    verify = not call.get_bool("insecure-skip-tls-verify")
    tls = None
    if any(files) or not verify:
        tls = TlsOptions(ca_file=files[0], cert_file=files[1], key_file=files[2])
    if tls is not None and tls.cert_file:
        _check_no_common_name(Path(tls.cert_file))
    if not verify:
        log.warn(
            "--insecure-skip-tls-verify is set: member certificates are not verified, so members "
            "can be impersonated"
        )
    ping_s, sync_s = (
        call.get_int(name) / NS_PER_S
        for name in ("dial-keepalive-time", "endpoints-auto-sync-interval")
    )
    options = ClientOptions(
        keepalive_time_s=ping_s or ClientOptions().keepalive_time_s,
        keepalive_timeout_s=call.get_int("dial-keepalive-timeout") / NS_PER_S,
        keepalive_without_calls=call.get_bool("permit-without-stream"),
        send_bytes_max=call.get_int("max-send-bytes") or ClientOptions().send_bytes_max,
        receive_bytes_max=call.get_int("max-recv-bytes") or ClientOptions().receive_bytes_max,
        verify_tls=verify,
        auto_sync_interval_s=sync_s or None,
    )
    return Client(endpoints, tls=tls, options=options), tls


def _check_no_common_name(cert: Path) -> None:
    """Reject a certificate with a CN, which would authenticate every client as that user.

    Raises:
        ConfigError: With stock's text.
    """
    if not cert.exists():
        return  # the client reports the missing file
    if name := read_chain(cert)[0].common_name:
        raise ConfigError(f"cert has non empty Common Name ({name}): {cert}")


def _options(call: Context) -> ProxyOptions:
    ping_s, silent_s, answer_s = (
        call.get_int(f"grpc-keepalive-{name}") / NS_PER_S
        for name in ("min-time", "interval", "timeout")
    )
    return ProxyOptions(
        address=call.get_str("advertise-client-url"),
        namespace=call.get_str("namespace").encode(),
        resolver_prefix=call.get_str("resolver-prefix").encode(),
        resolver_ttl_s=call.get_int("resolver-ttl"),
        pprof=call.get_bool("enable-pprof"),
        logs_calls=call.get_bool("experimental-enable-grpc-logging"),
        keeps_order=call.get_bool("experimental-serializable-ordering"),
        connections_max=client_connections_max(),
        metrics_connections_max=reserved_connections_max(),
        rpc=Config(
            max_request_bytes=call.get_int("max-send-bytes") or ClientOptions().send_bytes_max,
            max_concurrent_streams=call.get_int("max-concurrent-streams"),
            grpc_keepalive_min_time_s=ping_s,
            grpc_keepalive_interval_s=silent_s,
            grpc_keepalive_timeout_s=answer_s,
        ),
    )


async def _serve(call: Context, sockets: Sockets, log: Logger) -> signal.Signals:
    """Serve until a signal arrives, and return the signal."""
    loop = asyncio.get_running_loop()
    signalled: asyncio.Future[signal.Signals] = loop.create_future()

    def on_signal(number: signal.Signals) -> None:
        if not signalled.done():
            signalled.set_result(number)

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, on_signal, number)
    endpoints = asyncio.wrap_future(start_call(lambda: _endpoints(call, log)))
    await asyncio.wait((endpoints, signalled), return_when=asyncio.FIRST_COMPLETED)
    if endpoints.cancel():  # still unfinished, so the signal came first
        return signalled.result()
    client, tls = _client(call, endpoints.result(), log)
    proxy = Proxy(
        _options(call), client, tls, sockets.clients, sockets.metrics, sockets.secured, log
    )
    await proxy.start()
    log.info("started gRPC proxy", address=call.get_str("listen-addr"))
    notify_init_daemon(log)
    ends_by = await signalled
    log.info("stop listening gRPC proxy client requests", address=call.get_str("listen-addr"))
    await proxy.stop()
    return ends_by
