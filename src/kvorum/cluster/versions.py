"""Chooses the cluster version from the members' server versions.

Pure functions: the server fetches the versions and proposes the result.

Source: docs/facts/peer.md, "Cluster version" and "Downgrades".
"""

from collections.abc import Iterable
from typing import Final

from kvorum.errors import KvorumError
from kvorum.proto.capabilities import DOWNGRADE
from kvorum.proto.versions import MIN_CLUSTER_VERSION, NEWEST_STOCK, Version

LOWERED_FIRST_SINCE: Final = Version(3, 6)
"""Since this version the cluster version drops as soon as a downgrade is enabled.

Older members exit if it drops below their own, so there it drops after all have moved.
"""

DOWNGRADES_SINCE: Final = DOWNGRADE.since
"""Older members do not support downgrades."""


class DowngradeError(KvorumError):
    """The member is older than the cluster version, and must not run."""


def next_cluster_version(
    current: Version | None,
    member_versions: Iterable[Version | None],
    downgrade_target: Version | None = None,
) -> Version | None:
    """Return the cluster version to propose, or None to keep the current one.

    Args:
        current: the cluster version; None while it is unset.
        member_versions: each member's server version; None if it did not respond.
        downgrade_target: the target of the enabled downgrade, if any.

    The first version is the lowest of the members, or `MIN_CLUSTER_VERSION` if one is unknown.
    After that it only rises, and only while all are known; or it drops one minor version to the
    downgrade target (see `LOWERED_FIRST_SINCE`).
    """
    versions = list(member_versions)
    known = [version for version in versions if version is not None]
    complete = bool(known) and len(known) == len(versions)
    lowest = min(known).cluster if complete else None
    if current is None:
        return lowest or MIN_CLUSTER_VERSION
    if lowest is None:
        return None
    if downgrade_target is not None:
        all_moved = all(version.cluster <= downgrade_target for version in known)
        falls = current >= LOWERED_FIRST_SINCE or all_moved
        return downgrade_target if falls and downgrade_target == lower_version(current) else None
    return lowest if lowest > current else None


def lower_version(version: Version) -> Version:
    """Return the version that a cluster at `version` may be downgraded to.

    Source: etcd server/etcdserver/version (allowedDowngradeVersion).
    """
    return Version(version.major, version.minor - 1)


def check_not_downgraded(
    server: Version, cluster: Version | None, downgrade_target: Version | None = None
) -> None:
    """Reject a member that is older than the cluster version.

    Args:
        server: the member's version.
        cluster: the cluster version.
        downgrade_target: the target of the enabled downgrade, whose members may already run.

    Raises:
        DowngradeError: with stock's text, and the flag that would serve.
    """
    if cluster is None or server.cluster >= cluster or server.cluster == downgrade_target:
        return
    advice = f"; pass --emulated-version={cluster.short}" if cluster <= NEWEST_STOCK else ""
    raise DowngradeError(
        "invalid downgrade; server version is lower than determined cluster version "
        f"(current server version {server}, determined cluster version {cluster.short}){advice}"
    )
