"""Versions: which etcd this member presents itself as, and the arithmetic of X.Y.Z.

A member shows two versions. The *server version* is a property of the program (one of
`SERVER_VERSIONS`); the *cluster version* is agreed through the log, is always
X.Y.0, and is never above the lowest server version among the members.

Source: docs/facts/peer.md, "Cluster version"; docs/facts/client.md, "Plain HTTP".
"""

from __future__ import annotations

import re
from typing import NamedTuple

from kvorum import ETCD_VERSION
from kvorum.errors import ConfigError


class Version(NamedTuple):
    """A version without pre-release or build parts; compares as its numbers do."""

    major: int
    minor: int
    patch: int = 0

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.{self.patch}"

    @property
    def short(self) -> str:
        """`X.Y`, as the storage of an emulated version and the API version are named."""
        return f"{self.major}.{self.minor}"

    @property
    def cluster(self) -> Version:
        """The cluster version that this server version stands for: X.Y.0."""
        return Version(self.major, self.minor, 0)


_PATTERN = re.compile(r"(0|[1-9]\d{0,8})\.(0|[1-9]\d{0,8})(?:\.(0|[1-9]\d{0,8}))?(?:[-+].*)?")


def parse_version(text: str) -> Version:
    """Read `X.Y` or `X.Y.Z`; a pre-release or build suffix is allowed and dropped.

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
        Version(3, 5, 26),  # the same (.13), keeps a tombstone at the compaction revision (.16)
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
"""Stands for the cluster version in `GET /version` until there is one."""


def server_version(emulated: str) -> Version:
    """The server version presented for a value of `--emulated-version`.

    Raises:
        ConfigError: the value is not one of `EMULATED_MINORS`.
    """
    if emulated not in EMULATED_MINORS:
        known = ", ".join(EMULATED_MINORS)
        raise ConfigError(f'unknown emulated version "{emulated}" (known: {known})')
    return SERVER_VERSIONS[emulated]
