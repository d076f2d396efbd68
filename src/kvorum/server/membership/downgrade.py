"""The Downgrade RPC, and the leader's monitor that detects a finished downgrade.

A Raft entry enables a downgrade. Members of the previous minor version may then replace the current
ones, one by one. The leader lowers the cluster version (`publish`) and the storage version follows:
at once from 3.6, and after all members have moved from 3.5. The leader then disables the downgrade.

Source: docs/facts/peer.md, "Downgrades".
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from kvorum.cluster.ids import hex_id
from kvorum.cluster.members import Cluster
from kvorum.cluster.versions import lower_version
from kvorum.errors import (
    Code,
    ConfigError,
    DowngradeInProgressError,
    InvalidDowngradeTargetError,
    NoInflightDowngradeError,
    StatusError,
    WireError,
    WrongDowngradeVersionError,
)
from kvorum.logs.logger import Logger
from kvorum.proto import entries
from kvorum.proto.capabilities import DOWNGRADE
from kvorum.proto.membership_pb2 import DowngradeInfoSetRequest
from kvorum.proto.versions import Version, parse_version

NO_CLUSTER_VERSION = "etcdserver: cluster version not found during downgrade"
REFUSED_PRECONDITION_SINCE = Version(3, 6)
"""Since this version some errors are `FailedPrecondition` instead of `Unavailable`."""

Versions = Callable[[], Awaitable[Iterable[Version | None]]]


class DowngradeManager:
    """Enables a downgrade, and disables it once all members run the target version.

    Args:
        version: this member's version.
        propose: proposes a request of the member's own.
        wait_linearizable: the linearizable read barrier.
        member_versions: fetches each member's server version; None if unavailable.
    """

    def __init__(
        self,
        version: Version,
        cluster: Cluster,
        *,
        propose: Callable[[bytes, Any], Awaitable[bytes]],
        wait_linearizable: Callable[[], Awaitable[None]],
        is_leader: Callable[[], bool],
        member_versions: Versions,
        log: Logger,
    ) -> None:
        self._version = version
        self._cluster = cluster
        self._propose = propose
        self._wait_linearizable = wait_linearizable
        self._is_leader = is_leader
        self._member_versions = member_versions
        self._log = log
        self._monitor: asyncio.Task[None] | None = None

    # RPC actions. Each returns the cluster version.

    async def validate(self, text: str) -> str:
        """Check that the cluster can be downgraded to version `text`.

        Raises:
            WrongDowngradeVersionError, InvalidDowngradeTargetError, DowngradeInProgressError
            StatusError: the cluster version is unset.
        """
        current, _ = await self._checked(text)
        return self._shown(current)

    async def enable(self, text: str) -> str:
        """Validate and enable a downgrade."""
        try:
            _, target = await self._checked(text)
            await self._set(target)
        except WireError as error:
            self._log.warn("reject downgrade request", error=error)
            raise
        return self._shown(self._current())

    async def cancel(self) -> str:
        """Cancel a downgrade.

        Raises:
            NoInflightDowngradeError: none is enabled. Since 3.6 that is only logged.
            StatusError: the cluster version is unset.
        """
        await self._wait_linearizable()
        if self._cluster.downgrade_target is None:
            if self._version < REFUSED_PRECONDITION_SINCE:
                raise NoInflightDowngradeError
            self._log.warn("failed to cancel downgrade", error=NoInflightDowngradeError.text)
        else:
            await self._set(target=None)
        return self._shown(self._current())

    async def _checked(self, text: str) -> tuple[Version, Version]:
        """Validate a target. Returns the cluster version and the target."""
        try:
            target = parse_version(text).cluster
        except ConfigError:
            raise WrongDowngradeVersionError from None
        await self._wait_linearizable()
        current = self._current()
        DOWNGRADE.require(self._cluster.usable_version(self._version))
        if target != lower_version(current):
            raise InvalidDowngradeTargetError
        if self._cluster.downgrade_target is not None:
            raise DowngradeInProgressError
        return current, target

    def _current(self) -> Version:
        """Return the cluster version, which a new cluster does not have yet."""
        if self._cluster.version is None:
            newer = self._version >= REFUSED_PRECONDITION_SINCE
            code = Code.FAILED_PRECONDITION if newer else Code.UNAVAILABLE
            raise StatusError(code, NO_CLUSTER_VERSION)
        return self._cluster.version

    def _shown(self, version: Version) -> str:
        """Format the cluster version for a response: X.Y since 3.6."""
        return version.short if self._version >= REFUSED_PRECONDITION_SINCE else str(version)

    async def _set(self, target: Version | None) -> None:
        # None cancels. Stock ignores the version then; here it tells ours from a stock leader's.
        version = target or self._cluster.downgrade_target or self._version
        request = DowngradeInfoSetRequest(enabled=target is not None, ver=str(version))
        await self._propose(entries.DOWNGRADE_INFO_SET, request)

    # The monitor.

    def round(self) -> None:
        """On the leader, check whether all members run the target version."""
        idle = self._monitor is None or self._monitor.done()
        if idle and self._is_leader() and self._cluster.downgrade_target is not None:
            self._monitor = asyncio.ensure_future(self._end_when_reached())

    def stop(self) -> None:
        if self._monitor is not None:
            self._monitor.cancel()

    async def _end_when_reached(self) -> None:
        members = self._cluster.members()
        versions = await self._member_versions()
        target = self._cluster.downgrade_target
        if target is None or not self._is_leader():
            return
        if self._cluster.version != target:
            return  # the version is only lowered while the downgrade is enabled
        for member, version in zip(members, versions, strict=True):
            if version is None:
                return  # already logged
            if version.cluster != target:
                self._log.warn(
                    "remotes server has mismatching etcd version",
                    remote_member_id=hex_id(member.id),
                    current_server_version=str(version.cluster),
                    target_version=str(target),
                )
                return
        self._log.info("the cluster has been downgraded", cluster_version=str(target))
        try:
            await self._set(target=None)
        except WireError as error:
            self._log.warn("failed to cancel downgrade", error=error)
