"""HTTP probes of a member: metrics, cluster version, clock, command line and certificate."""

import http.client
import json
import re
import ssl
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from urllib.parse import urlsplit

from kvorum.client import TlsOptions, parse_endpoint
from kvorum.client.calls.endpoint import MemberUrl
from kvorum.client.calls.http import SecureConnection, http_connection
from kvorum.network.dialing import dial_blocking
from kvorum.ops.node.command_line import command_line_of
from kvorum.runtime.clock import unix_ms
from kvorum.tls.der import Cert

TIMEOUT_S = 5.0
BODY_BYTES_MAX = 16 * 1024 * 1024
_GREETINGS = {
    "http/1.1": b"GET /version HTTP/1.0\r\n\r\n",
    "h2": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
}
"""A client port may serve only gRPC. The peer port of stock 3.4 and 3.5 offers h2, but drops it."""


@dataclass(frozen=True, slots=True)
class HttpProbe:
    """The result of probing a member. Fields that it did not report are empty or None."""

    metrics: str = ""
    cluster_version: str = ""
    clock_ahead_s: float | None = None
    """Its clock's offset from this machine's, accurate to about a second."""
    certificate_until: datetime | None = None
    command_line: tuple[str, ...] = ()
    """Never included in a support bundle."""
    problem: str = ""
    """Why the probe failed."""
    values: dict[str, float] = field(default_factory=dict)
    """The metrics, by name and labels."""


def probe_member(endpoint: str, tls: TlsOptions | None, *, verify: bool = True) -> HttpProbe:
    """Probe a member over HTTP. Blocks for a few seconds at most."""
    if parse_endpoint(endpoint).target.startswith("unix:"):
        return HttpProbe(problem="it is reached through a Unix socket")
    connection = http_connection(endpoint, tls, verify=verify, timeout_s=TIMEOUT_S)
    try:
        connection.connect()
        cert = _certificate(connection)
        version, ahead_s = _get(connection, "/version")
        metrics, _ = _get(connection, "/metrics")
        variables, _ = _get(connection, "/debug/vars")
        ids = re.findall(rb'(?m)^etcd_server_id{server_id="(\w+)"', metrics)
        if isinstance(endpoint, MemberUrl) and ids and b"%x" % endpoint.member_id not in ids:
            raise ValueError(f"another member responds at {endpoint}")
        return HttpProbe(
            metrics=metrics.decode(errors="replace"),
            cluster_version=str(json.loads(version).get("etcdcluster", "")),
            clock_ahead_s=ahead_s,
            certificate_until=cert.valid_until if cert else None,
            command_line=tuple(command_line_of(variables)),
            values=parse_metrics(metrics.decode(errors="replace")),
        )
    except (OSError, http.client.HTTPException, ValueError) as error:
        return HttpProbe(problem=str(error) or type(error).__name__)
    finally:
        connection.close()


def fetch(endpoint: str, path: str, tls: TlsOptions | None, *, verify: bool = True) -> bytes:
    """Return the body of a GET; empty if it fails. Blocks."""
    if parse_endpoint(endpoint).problem:
        return b""
    try:
        with closing(http_connection(endpoint, tls, verify=verify, timeout_s=TIMEOUT_S)) as opened:
            return _get(opened, path)[0]
    except OSError, http.client.HTTPException, ValueError:
        return b""


def admits_anonymous(url: str) -> bool | None:
    """Return whether an https URL responds to a client without a certificate. Blocks.

    None means that it is unreachable. The server is not verified, because it is told nothing.
    """
    for protocol in _GREETINGS:
        if (responds := _responds_to_anonymous(url, protocol)) is not False:
            return responds
    return False


def _responds_to_anonymous(url: str, protocol: str) -> bool | None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    is_reached = False
    try:
        parts = urlsplit(url)
        with dial_blocking((parts.hostname or "", parts.port or 0), TIMEOUT_S) as plain:
            is_reached = True
            with context.wrap_socket(plain, server_hostname=parts.hostname) as secure:
                # In TLS 1.3, the client's handshake ends before the server can reject it.
                secure.sendall(_GREETINGS[protocol])
                return bool(secure.recv(1))
    except OSError, ValueError:
        return False if is_reached else None


def presented_certificate(url: str, tls: TlsOptions | None, *, verify: bool) -> Cert | str:
    """Return the certificate at a URL, even an untrusted one, or why it is not known. Blocks."""
    if problem := parse_endpoint(url).problem:
        return problem
    connection = http_connection(url, tls, verify=verify, timeout_s=TIMEOUT_S)
    try:
        try:
            connection.connect()
        except OSError:  # peers may have another CA, and then do not get our certificate
            if _certificate(connection) is None:
                raise
        return _certificate(connection) or "it presents none"
    except (OSError, ValueError) as error:
        return str(error) or type(error).__name__
    finally:
        connection.close()


def _get(connection: http.client.HTTPConnection, path: str) -> tuple[bytes, float | None]:
    """Return the response body and the server's clock offset from this machine's."""
    begin_ms = unix_ms()
    connection.request("GET", path)
    response = connection.getresponse()
    middle_s = (begin_ms + unix_ms()) / 2000
    body = response.read(BODY_BYTES_MAX)
    if response.status != http.HTTPStatus.OK:
        raise ValueError(f"GET {path}: {response.status} {response.reason}")
    date = response.headers.get("date")
    if date is None:
        return body, None
    # The Date header is truncated to seconds, so it is half a second behind on average.
    return body, parsedate_to_datetime(date).timestamp() + 0.5 - middle_s


def _certificate(connection: http.client.HTTPConnection) -> Cert | None:
    der = connection.certificate if isinstance(connection, SecureConnection) else b""
    return Cert(der) if der else None


def parse_metrics(metrics: str) -> dict[str, float]:
    """Parse the Prometheus text format into `name{labels}` → value."""
    samples = {}
    for line in metrics.splitlines():
        name, _, value = line.rpartition(" ")
        if name and not line.startswith("#"):
            samples[name] = float(value)
    return samples


def quantile_s(values: dict[str, float], name: str, part: float) -> float | None:
    """Return the upper bound of the bucket with the quantile `part`; None without samples."""
    prefix = f'{name}_bucket{{le="'
    count = values.get(f"{name}_count", 0)
    if not count:
        return None
    buckets = sorted(
        (float(key.removeprefix(prefix).removesuffix('"}')), value)
        for key, value in values.items()
        if key.startswith(prefix)
    )
    return next((bound for bound, below in buckets if below >= part * count), None)


def days_until(moment: datetime) -> int:
    return (moment - datetime.now(UTC)).days
