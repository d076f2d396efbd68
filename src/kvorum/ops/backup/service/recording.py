"""One unbroken recording: a change capture, and the backup chains that it feeds.

The watch is opened before a full backup begins, and the spool keeps what arrives meanwhile. Each
chain therefore starts at its own snapshot, and the previous chain continues up to that revision.
See `chain`, `incremental` (the spool), `fingerprint` and `catalog.lineage` for these terms.
"""

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import mkdtemp
from typing import Final

from kvorum.errors import KvorumError, WireError
from kvorum.ops.backup.full.backup import BackupJob, StoredBackup
from kvorum.ops.backup.service.capture import BrokenChainError, Capture, DivergedError
from kvorum.ops.backup.service.chain import Chain
from kvorum.ops.backup.service.fingerprint import (
    Fingerprint,
    read_fingerprint,
    read_first_fingerprint,
)
from kvorum.ops.backup.service.incremental import IncrementalOptions, Spool
from kvorum.ops.backup.service.lease_ttls import LeaseTtls
from kvorum.ops.backup.service.metrics import ServiceMetrics
from kvorum.ops.backup.service.mirror import ChainMirror
from kvorum.ops.backup.service.tasks import RetryDelay
from kvorum.ops.operation.polling import race
from kvorum.runtime.clock import monotonic_s

OPEN_S_MAX: Final = 10.0
"""How long a full backup waits for the watch. Without quorum it is taken anyway."""
CHANGES_BYTES_MAX: Final = 1 << 30
"""A larger chain would make a restore slow, so it triggers a new full backup."""
AUDIT_S: Final = 10.0
"""How often the latest chain is checked against the stores' listings."""
FINGERPRINT_S_MIN, FINGERPRINT_S_MAX = 1.0, 5.0
"""On stock etcd each poll of the fingerprint is a Raft proposal."""
POLL_S: Final = 0.05
_NOT_VERIFIED: Final = "the stored backup was not verified: "


class Recording:
    """Stores every revision until the capture breaks.

    Attributes:
        chains: the active chains, the latest last.
        broken: the error that ended the capture; None while it runs.
        is_outdated: the latest chain lacks a change of members, users or roles.
    """

    def __init__(
        self, job: BackupJob, incremental: IncrementalOptions, metrics: ServiceMetrics
    ) -> None:
        self._job, self._watched = job, job.client.at(*job.client.endpoints)
        self._incremental, self._metrics = incremental, metrics
        self._check_s = min(AUDIT_S, max(incremental.verify_interval_s, incremental.interval_s))
        self._directory = Path(mkdtemp(dir=job.work_dir))
        self._mirror = ChainMirror(self._directory / "mirror")
        self._leases = LeaseTtls(self._watched, metrics)
        self._spool = Spool(self._directory, job.packer, self._leases, incremental, metrics)
        self._capture = Capture(
            job.client, self._watched, self._spool, incremental.interval_s, metrics
        )
        self.chains: list[Chain] = []
        self.broken: BrokenChainError | None = None
        self.is_outdated = False
        self._fingerprint: Fingerprint | None = None
        """From before the latest chain's snapshot; None if it is unknown."""
        self._pinned: int | None = None
        """Segments after this revision stay in the spool for a full backup that is being taken."""
        self._without_quorum_s: float | None = None
        """When the last full backup was stored, if it was taken without a quorum."""
        self._stopping = asyncio.Event()
        self._is_stopped = False

    async def run(self) -> None:
        """Run until cancelled. If the capture breaks, what was captured is still stored."""
        try:
            work = self._leases.run(), self._spool.run(), self._run_upload()
            checks = self._run_audits(), self._run_verifications(), self._run_fingerprint_checks()
            async with self._watched:
                await race(self._run_capture(), *work, *checks)
        finally:
            shutil.rmtree(self._directory, ignore_errors=True)

    # Called by the service.

    @property
    def wants_full(self) -> bool:
        """Whether a full backup is needed ahead of the schedule, to restore the keys."""
        if self._without_quorum_s is not None:  # another one would be no better
            return self._is_polled_since(self._without_quorum_s)
        if not self.chains:
            return True
        return self.chains[-1].is_damaged or self.chains[-1].unpacked_bytes > CHANGES_BYTES_MAX

    @property
    def lineage(self) -> str:
        """The lineage that the watch has continued without a break; empty if there is none."""
        confirmed = [chain for chain in self.chains if chain.is_confirmed and self.broken is None]
        return confirmed[-1].backup.lineage if confirmed else ""

    async def wait_open(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(OPEN_S_MAX):
                await self._spool.wait_for(lambda: self._capture.connections or self.broken)

    @contextmanager
    def pinned(self) -> Iterator[None]:
        """Retain new segments for a full backup that is passed to `attach` inside the block."""
        self._pinned = self._capture.revision
        try:
            yield
        finally:
            self._pinned = None

    async def read_fingerprint(self) -> Fingerprint | None:
        """Return the fingerprint for `attach`. Call it before the snapshot is taken."""
        if self._capture.position is not None:
            with suppress(WireError):
                version = self._capture.position.status.version
                return await read_first_fingerprint(self._job.client, self._watched, version)
        return None

    async def check_fingerprint(self) -> None:
        """Update `is_outdated`. Raises WireError."""
        chain, known, requested_s = self.chains[-1], self._fingerprint, monotonic_s()
        if known is None:  # a full backup helps only once the users can be read
            await self._watched.auth.user_list()  # raises until then
        if known is not None and known == await read_fingerprint(self._watched, known.has_status):
            self._metrics.fingerprint_complete_s = max(
                self._metrics.fingerprint_complete_s, requested_s
            )
            return
        await self.catch_up()  # they also change with a restore, which must end the lineage first
        self.is_outdated = self.chains[-1:] == [chain]  # unless a new chain has begun meanwhile

    def attach(self, taken: StoredBackup, fingerprint: Fingerprint | None) -> None:
        """Start a chain on a new full backup, unless that may be behind the cluster."""
        self.is_outdated = False
        self._without_quorum_s = monotonic_s() if taken.backup.without_quorum else None
        if taken.backup.without_quorum:
            return
        self._fingerprint = fingerprint
        self._metrics.fingerprint_complete_s = taken.position.requested_s
        chain = Chain(taken, self._job, self._mirror)
        if self.chains:
            self.chains[-1].until = taken.backup.revision
        else:
            self._metrics.complete_s, self._metrics.covered_revision = taken.position.requested_s, 0
        self.chains.append(chain)
        self._metrics.verified_revision, self._metrics.store_seen_s = chain.verified, monotonic_s()
        self._capture.poll_soon()
        self._report()

    async def catch_up(self) -> None:
        """Return when everything acknowledged before the call has been captured."""
        requested_s, capture = monotonic_s(), self._capture
        capture.poll_soon()
        await self._spool.wait_for(lambda: self._is_polled_since(requested_s) or self.broken)
        if self.broken is None and capture.position is not None:
            target = capture.position.revision
            while capture.revision < target and self.broken is None:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)  # a notification for each revision would cost more

    async def flush(self) -> None:
        """Stop capturing, and return when all that was captured is stored."""
        self._stopping.set()
        await self._spool.wait_for(lambda: self._is_stopped)
        self._spool.close_segment()
        await self._spool.wait_for(
            lambda: all(self._is_finished(chain) for chain in self.chains if chain.is_confirmed)
        )

    async def audit(self) -> None:
        """Drop the latest chain if no store has all of it. Raises StoreError."""
        if self.chains and not await (chain := self.chains[-1]).audit():
            self._drop(chain, f"no store has all of {chain.backup.directory} any more")
        self._metrics.store_seen_s = monotonic_s()

    # Capturing and storing.

    async def _run_capture(self) -> None:
        try:
            await race(self._capture.run(), self._stopping.wait())
        except BrokenChainError as error:
            self._break(error)
        self._is_stopped = True
        self._spool.notify()
        await asyncio.Future()  # keep the other tasks running

    def _break(self, error: BrokenChainError) -> None:
        self.broken = self.broken or error
        self._stopping.set()
        self._report()

    def _is_polled_since(self, moment_s: float) -> bool:
        position = self._capture.position
        return position is not None and position.requested_s >= moment_s

    def _is_finished(self, chain: Chain) -> bool:
        """Return whether a chain has all captured revisions, up to where the next one begins."""
        return chain.reached >= min(chain.until or self._capture.revision, self._capture.revision)

    def _confirm(self, chain: Chain) -> None:
        """Allow segments on a chain once the capture is known to continue its snapshot."""
        capture, backup = self._capture, chain.backup
        if self.broken or not capture.first or not self._is_polled_since(chain.taken_s):
            return
        assert capture.position is not None
        verdict = capture.position.follows(backup.cluster_id, backup.revision, backup.raft_offset)
        if verdict.is_diverged:
            self._break(DivergedError(verdict.reason))
        elif max(self._spool.released, capture.first - 1) > backup.revision:
            self._break(BrokenChainError(f"revision {backup.revision + 1} was not captured"))
        else:
            chain.is_confirmed = True

    def _next(self) -> Chain | None:
        """Confirm new chains, drop finished ones, trim the spool. Return a chain to append to."""
        for chain in self.chains:
            if not chain.is_confirmed:
                self._confirm(chain)
        self.chains = [
            chain for chain in self.chains if chain.until is None or chain.reached < chain.until
        ]
        needed = [chain.reached for chain in self.chains]
        needed += [] if self._pinned is None else [self._pinned]
        self._spool.release(min(needed, default=self._capture.revision))
        self._report()
        waiting = (chain for chain in self.chains if self._spool.after(chain.reached))
        return next((item for item in waiting if item.is_confirmed), None)

    async def _run_upload(self) -> None:
        backoff, metrics = RetryDelay(), self._metrics
        while True:
            await self._spool.wait_for(self._next)
            chain = self._next()
            assert chain is not None
            spooled = self._spool.after(chain.reached)
            assert spooled is not None
            try:
                await chain.append(spooled)
            except (KvorumError, OSError) as error:
                metrics.failed("segment", f"{error}; retrying")
                await backoff.wait()
                continue
            backoff.reset()
            metrics.succeeded("segment")
            metrics.store_seen_s = monotonic_s()
            metrics.segments_total += 1
            metrics.segments_size_bytes_total += spooled.size_bytes
            self._spool.notify()

    def _report(self) -> None:
        """Publish what can be restored now."""
        metrics, polls = self._metrics, self._capture.polls
        intact = [chain for chain in self.chains if chain.complete]
        metrics.is_restorable = bool(intact) and self.broken is None
        metrics.stores_differ |= any(
            len(chain.complete) < len(self._job.stores) for chain in self.chains
        )
        if intact:
            metrics.covered_revision = max(
                metrics.covered_revision, *(chain.reached for chain in intact)
            )
            confirmed = max((chain.reached for chain in intact if chain.is_confirmed), default=0)
            while polls and polls[0][1] <= confirmed:
                metrics.complete_s = max(metrics.complete_s, polls.popleft()[0])

    # Verifying the stores.

    async def _run_audits(self) -> None:
        while True:
            await asyncio.sleep(self._check_s)
            await self._metrics.attempt("audit", self.audit(), _NOT_VERIFIED)
            self._spool.notify()

    async def _run_fingerprint_checks(self) -> None:
        period_s = min(max(self._incremental.interval_s, FINGERPRINT_S_MIN), FINGERPRINT_S_MAX)
        while True:
            await asyncio.sleep(period_s)
            if self.chains and not self.is_outdated:
                prefix = "members, users and roles were not checked: "
                await self._metrics.attempt("fingerprint", self.check_fingerprint(), prefix)

    async def _run_verifications(self) -> None:
        verified_s, connections = monotonic_s(), 1
        while True:
            await asyncio.sleep(self._check_s)
            # After a reconnect, a hash verifies continuity.
            opened = self._capture.connections
            is_due = (
                opened > connections
                or monotonic_s() - verified_s >= self._incremental.verify_interval_s
            )
            chain = self.chains[-1] if is_due and self.chains else None
            if chain and chain.is_confirmed:
                if await self._metrics.attempt("check", self._verify(chain), _NOT_VERIFIED):
                    verified_s, connections = monotonic_s(), max(opened, 1)
                self._spool.notify()

    async def _verify(self, chain: Chain) -> None:
        if await chain.verify():
            self._metrics.verified_revision = max(self._metrics.verified_revision, chain.verified)
            if chain.is_damaged and not chain.complete:
                self._drop(chain, f"{chain.backup.directory} is corrupt")
            return
        # Hashes of another history would say nothing about these segments.
        await self.catch_up()
        if self.broken is None:
            await chain.refute()
            text = f"the segments after revision {chain.verified} do not match the members' hash"
            self._drop(chain, text)
            self._break(BrokenChainError(text))

    def _drop(self, chain: Chain, reason: str) -> None:
        if chain in self.chains:
            self._metrics.failed("full", f"{reason}; a new full backup is needed")
            if chain.until is None:  # it is the latest
                self.chains, self._metrics.covered_revision = [], 0
            else:
                self.chains.remove(chain)
            self._report()
