"""Chooses between the outputs of etcdctl 3.5, 3.6 and 3.7 by the server's version.

Each adds columns and fields, some between existing ones. Scripts are written for their cluster's
version, so the server decides. docs/reference/etcdctl.md lists the differences.
"""

from typing import Final

from kvorum.errors import ConfigError
from kvorum.proto.versions import Version, parse_version

V3_6: Final = Version(3, 6)
V3_7: Final = Version(3, 7)


def is_since(first: Version, version: str) -> bool:
    """Return whether a server gets the output of etcdctl `first`. An unknown one gets 3.6's."""
    try:
        return parse_version(version) >= first
    except ConfigError:
        return first <= V3_6
