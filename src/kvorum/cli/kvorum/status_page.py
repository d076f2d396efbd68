"""The backup service's read-only HTTP status page.

    /            the status as JSON
    /metrics     the same for Prometheus
    /health      200 while healthy, else 503

It has its own thread, so it responds even while the service is busy.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Final
from urllib.parse import urlsplit

from kvorum.cluster.urls import split_host_port
from kvorum.errors import ConfigError
from kvorum.network.resolving import listening_socket, resolve
from kvorum.ops.backup.service.metrics import ServiceMetrics

CLIENT_S_MAX: Final = 10.0
"""The idle timeout of a connection."""


@contextmanager
def status_page(url: str, metrics: ServiceMetrics) -> Iterator[None]:
    """Serve the page at `url` for the duration of the context; do nothing if `url` is empty.

    Raises:
        ConfigError: the URL is invalid or cannot be bound.
    """
    if not url:
        yield
        return
    try:
        parts = urlsplit(url)
        if parts.scheme != "http" or not parts.hostname or parts.port is None:
            raise ValueError("expected a URL like http://127.0.0.1:2390")
        server = _Server(parts.hostname, parts.port, metrics)
    except (OSError, ValueError) as error:
        raise ConfigError(f"--listen-status-url {url}: {error}") from None
    thread = Thread(target=server.serve_forever, name="status-page", daemon=True)
    thread.start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


class _Server(ThreadingHTTPServer):
    """Binds as a member does: a host name to its IPv4 address, a wildcard to both families."""

    def __init__(self, host: str, port: int, metrics: ServiceMetrics) -> None:
        super().__init__((host, port), _Handler, bind_and_activate=False)
        self.metrics = metrics
        self.socket.close()
        self.socket, address = listening_socket(split_host_port(resolve(host, port))[0])
        self.server_address = address, port
        try:
            self.server_bind()
            self.server_activate()
        except OSError:
            self.server_close()
            raise


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    timeout = CLIENT_S_MAX

    def do_GET(self) -> None:
        metrics, status, kind = self.server.metrics, 200, "application/json"
        if self.path == "/metrics":
            kind, text = "text/plain; version=0.0.4; charset=utf-8", metrics.to_prometheus()
        elif self.path == "/health":
            status = 200 if metrics.healthy else 503
            text = json.dumps({"healthy": metrics.healthy, "reason": metrics.last_error})
        elif self.path == "/":
            text = json.dumps(metrics.document(), indent=1)
        else:
            status, text = 404, json.dumps({"paths": ["/", "/metrics", "/health"]})
        body = text.encode()
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Suppress the access log: stderr is the service's log."""
