"""Admission checks of peer requests: version and cluster ID.

Source: docs/facts/peer.md, "Peer checks".
"""

import string
from typing import Final

from kvorum.errors import ConfigError
from kvorum.peer.options import PeerOptions
from kvorum.proto.versions import MIN_CLUSTER_VERSION, Version, parse_version
from kvorum.rpc.http.messages import HttpRequest, HttpResponse

_HEX_DIGITS: Final = frozenset(string.hexdigits)

UNKNOWN_VERSION: Final = Version(2, 0)
"""The version of a member that sends none. Source: rafthttp (serverVersion)."""


def reject(status: int, text: str) -> HttpResponse:
    """Build an error response as Go's `http.Error` does."""
    return HttpResponse(status, f"{text}\n".encode(), extra=NOSNIFF)


NOSNIFF: Final = (("X-Content-Type-Options", "nosniff"),)
INCOMPATIBLE: Final = reject(412, "incompatible version")
WRONG_CLUSTER: Final = reject(412, "cluster ID mismatch")
NOT_FOUND: Final = reject(404, "404 page not found")


def version_in(request: HttpRequest, name: bytes) -> Version:
    """Parse the version in the header `name`; `UNKNOWN_VERSION` if it is missing or invalid."""
    try:
        return parse_version(request.header(name))
    except ConfigError:
        return UNKNOWN_VERSION


def check_sender(request: HttpRequest, options: PeerOptions) -> HttpResponse | None:
    """Return the rejection of an incompatible version or another cluster, or None."""
    peer_version = version_in(request, b"x-server-version")
    min_version = version_in(request, b"x-min-cluster-version")
    if peer_version[:2] < MIN_CLUSTER_VERSION[:2] or min_version[:2] > options.version[:2]:
        return INCOMPATIBLE
    if request.header(b"x-etcd-cluster-id") != f"{options.cluster_id:x}":
        return WRONG_CLUSTER
    return None


def method_not_allowed(allowed: str = "") -> HttpResponse:
    """Build a 405 response. Some endpoints omit the Allow header."""
    allow = (("Allow", allowed),) if allowed else ()
    return HttpResponse(405, b"Method Not Allowed\n", extra=(*allow, *NOSNIFF))


def parse_hex_id(text: str) -> int | None:
    """Parse a hex member ID, or return None."""
    value = int(text, 16) if text and set(text) <= _HEX_DIGITS else 2**64
    return value if value < 2**64 else None
