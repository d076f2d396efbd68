"""What a member tells without gRPC: its metrics, its clock, its certificate."""

from __future__ import annotations

import http.client
import json
import ssl
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

from kvorum.client import TlsOptions, parse_endpoint
from kvorum.client.calls.http import plain_connection
from kvorum.clock import unix_ms
from kvorum.ops.command_line import command_line_of
from kvorum.tls.der import Cert

ANSWER_S_MAX = 5.0
BODY_BYTES_MAX = 16 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class Plain:
    """Empty, None: the member has not told."""

    metrics: str = ""
    cluster_version: str = ""
    clock_ahead_s: float | None = None
    """Of ours, to about a second."""
    certificate_until: datetime | None = None
    command_line: tuple[str, ...] = ()
    """Not for a bug report."""
    problem: str = ""
    """Why nothing was told."""
    values: dict[str, float] = field(default_factory=dict)
    """The metrics, by name and labels."""


def ask_plainly(endpoint: str, tls: TlsOptions | None) -> Plain:
    """Ask a member for all of that. Blocks for a few seconds at most."""
    if parse_endpoint(endpoint).target.startswith("unix:"):
        return Plain(problem="it is reached by a Unix socket")
    # The gRPC calls have checked the certificate already, unless that is not wanted.
    connection = plain_connection(endpoint, tls, verify=False, timeout_s=ANSWER_S_MAX)
    try:
        connection.connect()
        until = _certificate_until(connection)
        version, ahead_s = _get(connection, "/version")
        metrics, _ = _get(connection, "/metrics")
        variables, _ = _get(connection, "/debug/vars")
        return Plain(
            metrics=metrics.decode(errors="replace"),
            cluster_version=str(json.loads(version).get("etcdcluster", "")),
            clock_ahead_s=ahead_s,
            certificate_until=until,
            command_line=tuple(command_line_of(variables)),
            values=values_of(metrics.decode(errors="replace")),
        )
    except (OSError, http.client.HTTPException, ValueError) as error:
        return Plain(problem=str(error) or type(error).__name__)
    finally:
        connection.close()


def peer_certificate_until(url: str, tls: TlsOptions | None) -> datetime | str:
    """Return when the certificate at a peer URL expires, or why that is not known. Blocks."""
    connection = plain_connection(url, tls, verify=False, timeout_s=ANSWER_S_MAX)
    try:
        connection.connect()
        return _certificate_until(connection) or "it presents none"
    except (OSError, ValueError) as error:
        return str(error) or type(error).__name__
    finally:
        connection.close()


def _get(connection: http.client.HTTPConnection, path: str) -> tuple[bytes, float | None]:
    """A body, and how far the clock of who sent it is ahead of ours."""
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
    # It has whole seconds, cut off: on average it is half a second late.
    return body, parsedate_to_datetime(date).timestamp() + 0.5 - middle_s


def _certificate_until(connection: http.client.HTTPConnection) -> datetime | None:
    if not isinstance(connection.sock, ssl.SSLSocket):
        return None
    found = connection.sock.getpeercert(binary_form=True)
    return Cert(found).valid_until if found else None


def values_of(metrics: str) -> dict[str, float]:
    """Metrics in Prometheus' text form: `name{labels}` → value."""
    found = {}
    for line in metrics.splitlines():
        name, _, value = line.rpartition(" ")
        if name and not line.startswith("#"):
            found[name] = float(value)
    return found


def quantile_s(values: dict[str, float], name: str, part: float) -> float | None:
    """A bound that `part` of all measurements of a histogram are below; None: there are none."""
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
