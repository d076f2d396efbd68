"""Chooses between the output of etcdctl 3.5 and 3.6 by the server's version.

etcdctl 3.6 adds columns and fields, some between existing ones. Scripts are written for their
cluster's version, so the server decides. docs/etcdctl.md lists the differences.
"""

from __future__ import annotations

from typing import Final

from kvorum.errors import ConfigError
from kvorum.proto.versions import Version, parse_version

NEW_FROM: Final = Version(3, 6)


def is_new(version: str) -> bool:
    """Return whether a server of this version gets the output of etcdctl 3.6."""
    try:
        return parse_version(version) >= NEW_FROM
    except ConfigError:
        return True
