"""`kvorum backup --once` and its dry run. `catalog.lineage` defines lineages."""

from collections.abc import Awaitable
from contextlib import aclosing
from dataclasses import replace
from functools import partial

from kvorum.errors import KvorumError
from kvorum.ops.backup.catalog.layout import FORMAT, Backup, Catalog, new_directory_name
from kvorum.ops.backup.catalog.lineage import Lineage, group_lineages
from kvorum.ops.backup.catalog.recent import read_recent
from kvorum.ops.backup.catalog.refusal import warn_of_refusal
from kvorum.ops.backup.catalog.timeline import utc_now
from kvorum.ops.backup.full.backup import BackupJob, take_backup
from kvorum.ops.backup.full.endpoints import fetch_own_cluster
from kvorum.ops.backup.full.maintenance import StoreMaintenance
from kvorum.ops.backup.full.retention import Retention, expired_in_lineage
from kvorum.ops.backup.full.sources import choose_members, corrupt_members, current_members
from kvorum.ops.backup.stores.fanout import is_busy, to_daemon_thread, wait_until_idle
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.status.cluster_status import ClusterView, member_client
from kvorum.runtime.clock import unix_ms


async def back_up_once(job: BackupJob) -> Backup:
    """Take a full backup, apply retention to every store, and synchronize them.

    Raises:
        OperationError: the backup is stored, but a later step failed, or an endpoint belongs to
            another cluster. Also see `take_backup`.
    """
    maintenance, failures = StoreMaintenance(job, keeps_locks=False), []

    async def attempt(step: Awaitable[object]) -> None:
        try:
            await step
        except (KvorumError, OSError) as error:
            failures.append(str(error))

    taken = await take_backup(job, make_room=partial(maintenance.make_room, job.stores))
    behind = [store for store in job.stores if store not in taken.stores]  # slow, full or down
    for store in (store for store in job.stores if store in taken.stores):
        await attempt(maintenance.prune(store, taken))
    for store in filter(is_busy, behind):
        job.report_progress(f"waiting for {store.url}")
        await to_daemon_thread(wait_until_idle, store)
    await maintenance.make_room(behind, taken)
    await attempt(maintenance.sync(taken.owners))
    for store in () if failures else behind:
        await attempt(maintenance.prune(store, taken))
    for store in (store for store in job.stores if store in taken.stores or not failures):
        await to_daemon_thread(warn_of_refusal, store, job.report_progress)
    failures = failures or [*taken.read_errors]  # one that persists has failed retention too
    if not taken.backup.without_quorum:  # a missing quorum is graver, and has its own exit code
        failures += taken.foreign_endpoints
    if failures:
        having = " and ".join(sorted(store.url for store in taken.stores))
        raise OperationError(f"{taken.backup.directory} is in {having}, but {'; '.join(failures)}")
    return taken.backup


async def preview_backup(job: BackupJob) -> tuple[str, int, dict[str, list[str]]]:
    """Return the next backup's member and revision, and what it would remove from each store."""
    view = await fetch_own_cluster(job.client)
    for warning in view.foreign_endpoints:
        job.report_progress(f"warning: {warning}")
    chosen = choose_members(view)[0]
    async with (
        member_client(job.client, chosen) as source,
        aclosing(source.maintenance.snapshot()) as parts,
    ):
        await anext(parts)  # fails if the user is not permitted to take a snapshot
    if not await current_members(job.client, view, choose_members(view)):
        job.report_progress("warning: there is no quorum, so a backup may lack acknowledged writes")
    catalogs = {store: await to_daemon_thread(read_recent, store) for store in job.stores}
    job.check_encryption(catalogs.values(), view.id)
    expired: dict[str, list[str]] = {}
    for store, catalog in catalogs.items():
        if catalog.read_error:
            raise OperationError(catalog.read_error)
        expired[store.url] = _would_remove(catalog, view, job.retention)
        await to_daemon_thread(warn_of_refusal, store, job.report_progress)
        job.report_progress(f"not checked: locking, writing, reading and deleting in {store.url}")
    return chosen.label, view.revision, expired


def _would_remove(catalog: Catalog, view: ClusterView, rules: Retention) -> list[str]:
    """Return the most that retention removes after the next backup; a new lineage removes less."""
    lineages = group_lineages(catalog.backups)
    own = [lineage for lineage in lineages if lineage.last.cluster_id == f"{view.id:x}"]
    if not own or corrupt_members(view):
        return []
    if own[-1].last.format == FORMAT and own[-1].newest_known <= view.revision:
        directory = new_directory_name(catalog.directories, unix_ms())
        coming = replace(own[-1].last, directory=directory, revision=view.revision, segments=())
        coming = replace(coming, without_quorum=False, is_for_auth=False)
        own[-1] = Lineage([*own[-1].backups, coming])
    return [name for lineage in own for name in expired_in_lineage(lineage, rules, utc_now())]
