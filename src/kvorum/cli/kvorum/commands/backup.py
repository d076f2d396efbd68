"""`kvorum backup`: a single full backup, or the continuous backup service."""

from __future__ import annotations

import os
from collections.abc import Awaitable
from contextlib import aclosing
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from itertools import filterfalse
from pathlib import Path
from typing import Final

from kvorum.cli.kvorum.backup_listing import catalog_text
from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.runner import (
    Operation,
    connection_flags,
    dry_run_flag,
    report_progress,
    run_operation,
    show_result,
)
from kvorum.cli.kvorum.status_page import status_page
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.interrupts import cleanup_on_signal, interrupt_event
from kvorum.cli.shared.pflag import BOOL, DURATION, INT64, PATH, STRING, STRINGS
from kvorum.clock import unix_ms
from kvorum.errors import ConfigError, KvorumError
from kvorum.ops.backup.catalog.codec import Packer, Unpacker
from kvorum.ops.backup.catalog.layout import FORMAT, new_directory_name, read_catalog
from kvorum.ops.backup.catalog.lineage import Lineage, group_lineages
from kvorum.ops.backup.catalog.listing import backup_document, catalog_document
from kvorum.ops.backup.catalog.verification import verify_store
from kvorum.ops.backup.full.backup import StoredBackup, take_backup
from kvorum.ops.backup.full.retention import Retention, apply_retention, expired_in_lineage
from kvorum.ops.backup.full.sources import choose_members, is_corrupt
from kvorum.ops.backup.full.sync_stores import StoreSync
from kvorum.ops.backup.service.incremental import IncrementalOptions
from kvorum.ops.backup.service.metrics import ServiceMetrics
from kvorum.ops.backup.service.service import Service, ServiceOptions
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.fanout import is_busy, wait_until_idle
from kvorum.ops.backup.stores.lock import StoreLock
from kvorum.ops.backup.stores.store import Store, open_store
from kvorum.ops.backup.threads import to_daemon_thread
from kvorum.ops.backup.workdir import WorkDir
from kvorum.ops.cluster_status import ClusterView, fetch_cluster_status
from kvorum.ops.errors import OperationError, RefusedError
from kvorum.ops.plural import pluralize
from kvorum.rules.schedule import Schedule

SECOND_NS: Final = 10**9
HEALTHY_PERIODS: Final = 6
"""The service is unhealthy when it lags by more than this many incremental intervals."""
HEALTHY_S_MIN: Final = 30.0
WITHOUT_QUORUM: Final = 4
"""The exit code of a backup that is stored and verified, but may not be the cluster's state."""

_TEXT = """\
Without --once it runs as a service: a full backup at startup and on --schedule, and every \
revision in between as incremental segments. Backups are taken from a follower if possible. Each \
full backup is restored, started and compared with two members' hashes before it is stored. \
With --once, the exit code is 4 if it was stored, but the cluster had no quorum.

A store is a directory, or a URL such as s3://bucket/path, gs://, az:// or sftp://. Credentials \
and endpoints come from the provider's standard environment variables.
"""


@command("backup", "", "Back up a cluster, once or continuously", _TEXT, args_count=0)
@flag("store", STRING, "", "where to store backups: a directory or a URL", required=True)
@flag(
    "secondary-store",
    STRING,
    "",
    "a second store that receives the same backups",
    aliases=("second-store",),
)
@flag("once", BOOL, False, "take one full backup and exit")
@flag("list", BOOL, False, "list lineages, restorable revisions and gaps, and exit")
@flag("verify", BOOL, False, "read and verify every file, then print the list")
@flag("age-identity", STRINGS, [], "with --verify: file with the age private key")
@flag(
    "schedule", STRING, "0 * * * *", 'cron schedule of full backups, in UTC  [default: "0 * * * *"]'
)
@flag(
    "incremental-interval",
    DURATION,
    5 * SECOND_NS,
    "interval between incremental segments  [default: 5s]",
    aliases=("changes-period",),
)
@flag(
    "incremental-max-bytes",
    INT64,
    8 << 20,
    "size at which a segment is stored early  [default: 8388608]",
    aliases=("changes-size-bytes",),
)
@flag(
    "verify-interval",
    DURATION,
    600 * SECOND_NS,
    "how often to verify the stored backup  [default: 10m]",
    aliases=("prove-interval",),
)
@flag("keep", INT64, 0, "number of full backups to keep per lineage; 0: all")
@flag(
    "tiered-retention",
    BOOL,
    False,
    "keep all backups for an hour, hourly for a day, daily for a week, weekly for 4 weeks",
    aliases=("thin",),
)
@flag("age-recipient", STRINGS, [], "encrypt to this age public key; repeatable")
@flag("work-dir", PATH, "", "scratch space for three unencrypted databases  [default: $TMPDIR]")
@flag(
    "listen-status-url", STRING, "", "serve /, /metrics and /health, e.g. on http://127.0.0.1:2390"
)
@dry_run_flag
@connection_flags
def backup(call: Context) -> None:
    modes = [name for name in ("list", "verify", "once") if call.get_bool(name)]
    with offline():
        if len(modes) > 1:
            raise ConfigError(f"--{modes[0]} and --{modes[1]} are mutually exclusive")
        if call.get_strings("age-identity") and modes != ["verify"]:
            raise ConfigError("--age-identity is for --verify; a backup needs --age-recipient")
        if modes == ["list"]:
            catalog = read_catalog(open_store(call.get_str("store")))
            show_result(call, catalog_document(catalog), catalog_text(catalog))
            return
        if modes == ["verify"]:
            _verify(call)
            return
    with cleanup_on_signal():
        run_operation(call, _once if modes else _serve)


def _verify(call: Context) -> None:
    """Verify a whole store. This needs no cluster."""
    if call.get_str("secondary-store"):
        raise ConfigError("--verify reads one store: run it with each as --store")
    store = open_store(call.get_str("store"))
    unpacker = Unpacker(map(Path, call.get_strings("age-identity")))
    with _work_dir(call) as work_dir:
        result = verify_store(store, unpacker, work_dir.directory, report_progress)
    catalog = result.catalog
    problems = [
        *result.damage,
        *(f"{entry.directory}: {entry.reason}" for entry in catalog.unusable),
    ]
    problems += [
        f"{backup.directory}: its segments have a gap after revision {backup.newest}"
        for backup in catalog.backups
        if backup.stranded
    ]
    problems += [] if catalog.backups else ["no complete backup"]
    text = catalog_text(catalog)
    if result.not_decrypted:
        encrypted = pluralize(len(result.not_decrypted), "backup is", "backups are")
        text += f"\n\n{encrypted} encrypted, and only checksums were verified; pass --age-identity"
    if result.uploads:
        text += "\n\nunfinished uploads, which a later backup removes if they are abandoned:\n"
        text += "\n".join(result.uploads)
    document = {
        "problems": problems,
        "not_decrypted": result.not_decrypted,
        "unfinished_uploads": result.uploads,
    }
    show_result(call, catalog_document(catalog) | document, text)
    if problems:
        raise OperationError("\n".join(["the store failed verification:", *problems]))


async def _preview(
    operation: Operation, stores: list[Store], plan: ServiceOptions | None = None
) -> None:
    """Print what the next full backup would do. `plan` is given for the service."""
    now = datetime.fromtimestamp(unix_ms() / 1000, UTC)
    view = await fetch_cluster_status(operation.client)
    chosen = choose_members(view)[0]
    async with aclosing(operation.client.maintenance.snapshot(chosen.endpoint)) as parts:
        await anext(parts)  # fails if the user is not permitted to take a snapshot
    member = chosen.label
    lines = [f"would take a backup from {member}, at about revision {view.revision}"]
    expired = {}
    for store in stores:
        expired[store.url] = await to_daemon_thread(
            _would_remove, store, view, _retention(operation.call), now
        )
        lines.append(f"would store it in {store.url}")
        lines += [f"would remove {directory} from {store.url}" for directory in expired[store.url]]
    document = {"member": member, "revision": view.revision, "would_remove": expired}
    if plan is not None:
        document["next_full"] = due = f"{plan.schedule.next(now):%Y-%m-%dT%H:%M:%SZ}"
        lines.append(f"would store an incremental segment every {plan.incremental.interval_s:g} s")
        lines.append(f"would take the next full backup at {due}")
    operation.result(document, "\n".join(lines))


def _would_remove(store: Store, view: ClusterView, rules: Retention, now: datetime) -> list[str]:
    """Return the most that retention removes after the next backup; a new lineage removes less."""
    names = store.names()
    lineages = group_lineages(read_catalog(store, names).backups)
    own = [lineage for lineage in lineages if lineage.last.cluster_id == f"{view.id:x}"]
    if own and own[-1].last.format == FORMAT and own[-1].newest_known <= view.revision:
        directory = new_directory_name(names, unix_ms())
        coming = replace(own[-1].last, directory=directory, revision=view.revision, segments=())
        coming = replace(coming, without_quorum=False, is_for_auth=False)
        own[-1] = Lineage([*own[-1].backups, coming])
    return (
        []
        if is_corrupt(view)
        else [name for lineage in own for name in expired_in_lineage(lineage, rules, now)]
    )


async def _once(operation: Operation) -> None:
    call = operation.call
    stores, packer = _open_stores(call, may_be_down=bool(call.get_str("secondary-store")))
    if operation.dry_run:
        await _preview(operation, stores)
        return
    with _work_dir(call) as work_dir:
        directory = work_dir.directory
        try:
            taken = await take_backup(
                operation.client,
                stores,
                packer,
                directory,
                report_progress,
                make_room=partial(_make_room, operation, stores, directory),
            )
        except KvorumError:
            raise  # a request's timeout is an OSError too
        except OSError as error:
            raise OperationError(f"{error.filename or directory}: {error.strerror}") from None
        failures = await _maintain(operation, stores, taken, packer, directory)
    stored = taken.backup
    if failures:
        having = " and ".join(sorted(store.url for store in taken.stores))
        raise OperationError(f"{stored.directory} is in {having}, but {'; '.join(failures)}")
    operation.result(backup_document(stored), f"{stored.directory}  revision {stored.revision}")
    if stored.without_quorum:
        raise CommandError(
            WITHOUT_QUORUM,
            f"{stored.directory} is stored, but {stored.member} has no quorum, so it may lack "
            "acknowledged writes; check the cluster with `kvorum doctor`",
        )


async def _maintain(
    operation: Operation, stores: list[Store], taken: StoredBackup, packer: Packer, directory: Path
) -> list[str]:
    """Apply retention to every store, and synchronize them. Return what failed."""
    sync = StoreSync(
        stores, _retention(operation.call), directory, report_progress, is_encrypted=packer.encrypts
    )
    behind = [store for store in stores if store not in taken.stores]
    failures: list[str] = []

    async def attempt(step: Awaitable[object]) -> None:
        try:
            await step
        except (KvorumError, OSError) as error:
            failures.append(str(error))

    for store in taken.stores:
        await attempt(_prune(operation, store, taken, directory))
    for store in behind:  # it is slow, full or down
        if is_busy(store):
            report_progress(f"waiting for {store.url}")
            await to_daemon_thread(wait_until_idle, store)
        await _make_room(operation, [store], directory, taken)
    await attempt(to_daemon_thread(sync.run, taken.owners))
    for store in () if failures else behind:
        await attempt(_prune(operation, store, taken, directory))
    return failures


async def _make_room(
    operation: Operation, stores: list[Store], directory: Path, taken: StoredBackup
) -> bool:
    """Apply retention to stores that did not take a backup. Return whether that freed anything."""
    has_room = False
    for store in filterfalse(is_busy, stores):
        try:
            has_room |= await _prune(operation, store, taken, directory)
        except KvorumError as error:
            report_progress(f"retention failed: {error}")
    return has_room


async def _prune(operation: Operation, store: Store, taken: StoredBackup, directory: Path) -> bool:
    """Apply retention, unless a service holds the store's lock."""
    retention, in_use = _retention(operation.call), {taken.backup.directory}
    lock = StoreLock(store, directory, report_progress)
    try:
        try:
            if retention != Retention():
                await lock.renew()
        except StoreError:
            if not lock.is_uncontested:
                raise
        return await apply_retention(
            operation.client, store, retention, taken, in_use, report_progress
        )
    except RefusedError as error:
        report_progress(f"retention skipped: {error.reason}, and applies its own retention")
        return False
    finally:
        await lock.release()


async def _serve(operation: Operation) -> None:
    call = operation.call
    stores, packer = _open_stores(call, may_be_down=not operation.dry_run)
    period_s = call.get_int("incremental-interval") / SECOND_NS
    incremental = IncrementalOptions(
        interval_s=period_s,
        size_bytes_max=call.get_int("incremental-max-bytes"),
        verify_interval_s=call.get_int("verify-interval") / SECOND_NS,
    )
    if min(incremental.interval_s, incremental.size_bytes_max) <= 0:
        raise ConfigError("--incremental-interval and --incremental-max-bytes must be positive")
    if incremental.verify_interval_s < 0:
        raise ConfigError("--verify-interval must not be negative")
    plan = ServiceOptions(
        schedule=Schedule(call.get_str("schedule")),
        incremental=incremental,
        retention=_retention(call),
    )
    if operation.dry_run:
        await _preview(operation, stores, plan)
        return
    metrics = ServiceMetrics(
        healthy_s_max=max(HEALTHY_PERIODS * period_s, HEALTHY_S_MIN), log=operation.report_progress
    )
    with _work_dir(call) as work_dir, status_page(call.get_str("listen-status-url"), metrics):
        async with interrupt_event() as stop_event:
            service = Service(operation.client, stores, packer, plan, work_dir.directory, metrics)
            await service.run(stop_event)
    if metrics.last_error:
        raise OperationError(f"the backup is incomplete: {metrics.last_error}")
    operation.result(metrics.document(), f"stored up to revision {metrics.covered_revision}")


def _open_stores(call: Context, *, may_be_down: bool) -> tuple[list[Store], Packer]:
    """Validate the flags before any work starts, and return the stores and the packer."""
    _retention(call)
    urls = filter(None, (call.get_str("store"), call.get_str("secondary-store")))
    stores = [open_store(url, may_be_down=may_be_down) for url in urls]
    places = {
        os.path.realpath(store.url) if "://" not in store.url else store.url.rstrip("/")
        for store in stores
    }
    if len(places) < len(stores):
        raise ConfigError("--secondary-store is the same as --store")
    return stores, Packer(call.get_strings("age-recipient"))


def _retention(call: Context) -> Retention:
    if call.get_int("keep") < 0:
        raise ConfigError("--keep must not be negative")
    return Retention(call.get_int("keep"), call.get_bool("tiered-retention"))


def _work_dir(call: Context) -> WorkDir:
    directory = call.get_str("work-dir")
    return WorkDir(Path(directory) if directory else None)
