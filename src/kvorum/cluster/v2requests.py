"""The v2 store requests with which members up to 3.5 publish attributes and the version.

    PUT /0/members/<hex id>/attributes   {"name":…,"clientURLs":[…]}
    PUT /0/version                       3.5.0

Source: docs/facts/peer.md, "Publishing"; docs/facts/disk.md, "Entry payloads".
"""

import json
import re
from dataclasses import dataclass

from kvorum.cluster.ids import hex_id
from kvorum.errors import ConfigError
from kvorum.golang import json as gojson
from kvorum.proto.etcdserver_pb2 import Request
from kvorum.proto.versions import Version, parse_version

_ATTRIBUTES = re.compile(r"/0/members/([0-9a-f]{1,16})/attributes")
_VERSION = "/0/version"


@dataclass(frozen=True, slots=True)
class Attributes:
    """A member's published attributes."""

    member_id: int
    name: str
    client_urls: tuple[str, ...]


def read(request: Request) -> Attributes | Version | None:
    """Return the attributes or version in a v2 request, or None for any other request."""
    if request.Method != "PUT":
        return None
    match = _ATTRIBUTES.fullmatch(request.Path)
    try:
        if match is not None:
            value = json.loads(request.Val)
            return Attributes(
                int(match[1], 16), str(value["name"]), tuple(map(str, value["clientURLs"] or ()))
            )
        if request.Path == _VERSION:
            return parse_version(request.Val)
    except ValueError, KeyError, TypeError, ConfigError:
        return None
    return None


def publish_attributes(request_id: int, attributes: Attributes) -> bytes:
    """Encode an entry that publishes a member's attributes, as 3.5 and older do."""
    value = gojson.dumps(
        {"name": attributes.name, "clientURLs": list(attributes.client_urls)}
    ).decode()
    return _put(request_id, f"/0/members/{hex_id(attributes.member_id)}/attributes", value)


def publish_version(request_id: int, version: Version) -> bytes:
    """Encode an entry that sets the cluster version, as 3.4 and 3.5 do."""
    return _put(request_id, _VERSION, str(version))


def _put(request_id: int, path: str, value: str) -> bytes:
    # Write every scalar, even zeros, as stock does: its strict parser relies on that to distinguish
    # this from an InternalRaftRequest.
    return Request(
        ID=request_id,
        Method="PUT",
        Path=path,
        Val=value,
        Dir=False,
        PrevValue="",
        PrevIndex=0,
        Expiration=0,
        Wait=False,
        Since=0,
        Recursive=False,
        Sorted=False,
        Quorum=False,
        Time=0,
        Stream=False,
    ).SerializeToString()
