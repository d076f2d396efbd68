"""Which of stock's two forms a result has: that of the etcdctl that came with the member.

etcdctl 3.6 prints some results with columns and fields that 3.5 does not have, some of them in the
midst of the others. A script goes by the version of its cluster, so the member decides. All
differences are told in docs/etcdctl.md.
"""

from __future__ import annotations

from typing import Final

from kvorum.errors import ConfigError
from kvorum.proto.versions import Version, parse_version

NEW_FROM: Final = Version(3, 6)


def is_new(version: str) -> bool:
    """Whether a member of this version came with an etcdctl of 3.6 or later."""
    try:
        return parse_version(version) >= NEW_FROM
    except ConfigError:
        return True
