"""etcd version numbers, and the versions that Kvorum emulates.

The *server version* belongs to the program (one of `SERVER_VERSIONS`). The *cluster version* is
replicated through Raft, is always X.Y.0, and never exceeds the members' lowest server version.

Source: docs/facts/peer.md, "Cluster version"; docs/facts/client.md, "Plain HTTP".
"""

import re
from typing import NamedTuple

from kvorum.base.version import ETCD_VERSION
from kvorum.errors import ConfigError


class Version(NamedTuple):
    """A version without pre-release or build parts, ordered numerically."""

    major: int
    minor: int
    patch: int = 0

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.{self.patch}"

    @property
    def short(self) -> str:
        """`X.Y`, the form of `--emulated-version` and of the API version."""
        return f"{self.major}.{self.minor}"

    @property
    def cluster(self) -> Version:
        """The matching cluster version, X.Y.0."""
        return Version(self.major, self.minor, 0)


_PATTERN = re.compile(r"(0|[1-9]\d{0,8})\.(0|[1-9]\d{0,8})(?:\.(0|[1-9]\d{0,8}))?(?:[-+].*)?")


def parse_version(text: str) -> Version:
    """Parse `X.Y` or `X.Y.Z`, dropping a pre-release or build suffix.

    Raises:
        ConfigError: `text` is not a version.
    """
    match = _PATTERN.fullmatch(text)
    if match is None:
        raise ConfigError(f'"{text}" is not a version (expected X.Y or X.Y.Z)')
    major, minor, patch = match.groups(default="0")
    return Version(int(major), int(minor), int(patch))


DEFAULT_SERVER_VERSION = parse_version(ETCD_VERSION)

MIN_CLUSTER_VERSION = Version(3, 0, 0)
"""The lowest cluster version that peers accept, and the version of a cluster with unknown members.

Source: etcd api/version, MinClusterVersion.
"""

SERVER_VERSIONS = {
    version.short: version
    for version in (
        Version(3, 2, 31),  # signs the revoke of an expired lease, so that 3.3 applies it
        Version(3, 3, 15),
        Version(3, 4, 33),  # progress notifications in order (.31), the old compaction (until .33)
        Version(3, 5, 37),  # the same (.13), keeps a tombstone at the compaction revision (.16)
        DEFAULT_SERVER_VERSION,
        Version(3, 7, 5),
    )
}
"""What each `--emulated-version` reports. kubeadm and kube-apiserver decide by the patch number."""

EMULATED_MINORS = tuple(SERVER_VERSIONS)
"""The values of `--emulated-version`."""

OLDEST_STOCK, NEWEST_STOCK = parse_version(EMULATED_MINORS[0]), parse_version(EMULATED_MINORS[-1])
"""The range of stock versions that a data directory can be imported from and exported to."""

VERSION_NOT_DECIDED = "not_decided"
"""The cluster version in `GET /version` while it is unset."""


def server_version(emulated: str) -> Version:
    """Return the server version that a value of `--emulated-version` reports.

    An empty value is the default.

    Raises:
        ConfigError: the value is not one of `EMULATED_MINORS`.
    """
    if not emulated:
        return DEFAULT_SERVER_VERSION
    if emulated not in EMULATED_MINORS:
        known = ", ".join(EMULATED_MINORS)
        raise ConfigError(f'unknown emulated version "{emulated}" (known: {known})')
    return SERVER_VERSIONS[emulated]
