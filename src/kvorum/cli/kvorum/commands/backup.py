"""`kvorum backup`: once, or as a service."""

from __future__ import annotations

import os
from contextlib import aclosing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from kvorum.cli.kvorum.backup_listing import backup_document, catalog_document, catalog_text
from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.runner import (
    Operation,
    connection_flags,
    dry_run_flag,
    run_operation,
    say,
    show_result,
)
from kvorum.cli.kvorum.status_page import status_page
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.interrupts import cleaning_up, interrupt_event
from kvorum.cli.shared.pflag import BOOL, DURATION, INT64, PATH, STRING, STRINGS
from kvorum.clock import unix_ms
from kvorum.errors import ConfigError, KvorumError
from kvorum.ops.backup.catalog import FORMAT, Backup, new_folder, read_catalog
from kvorum.ops.backup.codec import Packer, Unpacker
from kvorum.ops.backup.full import take_backup
from kvorum.ops.backup.incremental import Pace
from kvorum.ops.backup.lineage import Lineage, lineages_of
from kvorum.ops.backup.lock import Claim
from kvorum.ops.backup.metrics import Figures
from kvorum.ops.backup.retention import Retention, prune, surplus_of
from kvorum.ops.backup.service import Plan, Service
from kvorum.ops.backup.sources import choose_members, is_corrupt
from kvorum.ops.backup.store import Store, open_store
from kvorum.ops.backup.sync_stores import level
from kvorum.ops.backup.threads import apart
from kvorum.ops.backup.verification import verify_store
from kvorum.ops.backup.workdir import Workplace
from kvorum.ops.cluster_status import ClusterView, look
from kvorum.ops.errors import OperationError, RefusedError
from kvorum.rules.schedule import Schedule

SECOND_NS: Final = 10**9
HEALTHY_PERIODS: Final = 6
"""So many periods without complete changes, and the service is not healthy."""
HEALTHY_S_MIN: Final = 30.0

_TEXT = """\
Without --once it is a service: a full backup at its start and by --schedule, and every revision \
in between as incremental segments. A follower gives the backup, not the leader. Each one is \
restored, started and compared with two members before it counts.

A store is a folder, or a URL such as s3://bucket/path, gs://, az:// or sftp://. Keys and \
addresses come from the variables that each service's own tools have.
"""


@command("backup", "", "Back up a cluster, once or all the time", _TEXT, words_count=0)
@flag("store", STRING, "", "where to: a folder or a URL", required=True)
@flag("second-store", STRING, "", "another one, which gets the same")
@flag("once", BOOL, False, "take one full backup, and end")
@flag("list", BOOL, False, "show lineages, restorable revisions and gaps, and end")
@flag("verify", BOOL, False, "as --list, after reading and checking every file")
@flag("age-identity", STRINGS, [], "for --verify: file with the private key")
@flag("schedule", STRING, "0 * * * *", 'full backups: cron, in UTC  [default: "0 * * * *"]')
@flag("changes-period", DURATION, 5 * SECOND_NS, "store changes so often  [default: 5s]")
@flag("changes-size-bytes", INT64, 8 << 20, "or when there are so many bytes  [default: 8388608]")
@flag(
    "prove-interval", DURATION, 600 * SECOND_NS, "verify the stored chain so often  [default: 10m]"
)
@flag("keep", INT64, 0, "keep so many full backups of each lineage; 0: all")
@flag("thin", BOOL, False, "keep all of an hour, hourly for a day, daily a week, weekly 4 weeks")
@flag("age-recipient", STRINGS, [], "encrypt for this public key of age; may be given again")
@flag("work-dir", PATH, "", "room for three databases, not encrypted  [default: $TMPDIR]")
@flag("listen-status-url", STRING, "", "serve /, /metrics and /health, as http://127.0.0.1:2390")
@dry_run_flag
@connection_flags
def backup(call: Call) -> None:
    modes = [name for name in ("list", "verify", "once") if call.on(name)]
    with offline():
        if len(modes) > 1:
            raise ConfigError(f"give --{modes[0]} or --{modes[1]}, not both")
        if call.strings("age-identity") and modes != ["verify"]:
            raise ConfigError("--age-identity is for --verify; a backup needs --age-recipient")
        if modes == ["list"]:
            catalog = read_catalog(open_store(call.text("store")))
            show_result(call, catalog_document(catalog), catalog_text(catalog))
            return
        if modes == ["verify"]:
            _verify(call)
            return
    with cleaning_up():
        run_operation(call, _once if modes else _serve)


def _verify(call: Call) -> None:
    """Read a whole store back; this needs no cluster."""
    if call.text("second-store"):
        raise ConfigError("--verify reads one store: run it with each as --store")
    store = open_store(call.text("store"))
    unpacker = Unpacker(map(Path, call.strings("age-identity")))
    with _workplace(call) as place:
        found = verify_store(store, unpacker, place.folder, say)
    catalog = found.catalog
    problems = [*found.damage, *(f"{one.folder}: {one.reason}" for one in catalog.unusable)]
    problems += [
        f"{one.folder}: its segments have a gap after revision {one.newest}"
        for one in catalog.backups
        if one.stranded
    ]
    problems += [] if catalog.backups else ["there is no whole backup"]
    text = catalog_text(catalog)
    if found.not_decrypted:
        text += f"\n\n{len(found.not_decrypted)} backups are encrypted, and only their checksums"
        text += " were checked; give --age-identity"
    document = {"problems": problems, "not_decrypted": found.not_decrypted}
    show_result(call, catalog_document(catalog) | document, text)
    if problems:
        raise OperationError("\n".join(["the store is not intact:", *problems]))


async def _preview(operation: Operation, stores: list[Store], plan: Plan | None = None) -> None:
    """Tell what the next full backup would do; `plan` is that of a service."""
    now = datetime.fromtimestamp(unix_ms() / 1000, UTC)
    view = await look(operation.client)
    chosen = choose_members(view)[0]
    async with aclosing(operation.client.maintenance.snapshot(chosen.endpoint)) as parts:
        await anext(parts)  # the member refuses a user who may take no backup
    member = chosen.label
    lines = [f"would take a backup from {member}, which is near revision {view.revision}"]
    going = {}
    for store in stores:
        going[store.url] = await apart(_would_remove, store, view, _retention(operation.call), now)
        lines.append(f"would store it in {store.url}")
        lines += [f"would remove {folder} from {store.url}" for folder in going[store.url]]
    document = {"member": member, "revision": view.revision, "would_remove": going}
    if plan is not None:
        document["next_full"] = due = f"{plan.schedule.next(now):%Y-%m-%dT%H:%M:%SZ}"
        lines.append(f"would store changes every {plan.pace.period_s:g} s")
        lines.append(f"would take the next full backup at {due}")
    operation.result(document, "\n".join(lines))


def _would_remove(store: Store, view: ClusterView, rules: Retention, now: datetime) -> list[str]:
    """The most that retention removes after the next backup: less if that starts a lineage."""
    names = store.names()
    lineages = lineages_of(read_catalog(store, names).backups)
    own = [one for one in lineages if one.last.cluster_id == f"{view.id:x}"]
    if own and own[-1].last.format == FORMAT and own[-1].newest_known <= view.revision:
        folder = new_folder(names, unix_ms())
        coming = replace(own[-1].last, folder=folder, revision=view.revision, segments=())
        own[-1] = Lineage([*own[-1].backups, coming])
    return [] if is_corrupt(view) else [name for one in own for name in surplus_of(one, rules, now)]


async def _once(operation: Operation) -> None:
    call = operation.call
    stores, packer = _parts(call, may_be_down=bool(call.text("second-store")))
    if operation.dry_run:
        await _preview(operation, stores)
        return
    with _workplace(call) as place:
        try:
            taken = await take_backup(operation.client, stores, packer, place.folder, operation.say)
        except OSError as error:
            raise OperationError(f"{error.filename or place.folder}: {error.strerror}") from None
        found, failures = taken.backup, []
        steps = [apart(level, stores, place.folder, set())]
        steps += [_prune(operation, one, found, place.folder) for one in taken.stores]
        for step in steps:
            try:
                await step
            except (KvorumError, OSError) as error:
                failures.append(str(error))
    if failures:
        having = " and ".join(sorted(store.url for store in taken.stores))
        raise OperationError(f"{found.folder} is in {having}, but {'; '.join(failures)}")
    operation.result(backup_document(found), f"{found.folder}  revision {found.revision}")


async def _prune(operation: Operation, store: Store, newest: Backup, folder: Path) -> None:
    """Apply retention, unless a service holds the store's lock."""
    retention = _retention(operation.call)
    claim = Claim(store, folder, say)
    try:
        if retention != Retention():
            await claim.renew()
        await prune(operation.client, store, retention, newest, {newest.folder}, say)
    except RefusedError as error:
        say(f"nothing is removed: {error.reason}, and applies its own retention")
    finally:
        await claim.release()


async def _serve(operation: Operation) -> None:
    call = operation.call
    stores, packer = _parts(call, may_be_down=not operation.dry_run)
    period_s = call.number("changes-period") / SECOND_NS
    pace = Pace(
        period_s=period_s,
        size_bytes_max=call.number("changes-size-bytes"),
        prove_s=call.number("prove-interval") / SECOND_NS,
    )
    if min(pace.period_s, pace.size_bytes_max) <= 0:
        raise ConfigError("--changes-period and --changes-size-bytes must be above 0")
    if pace.prove_s < 0:
        raise ConfigError("--prove-interval must not be below 0")
    plan = Plan(schedule=Schedule(call.text("schedule")), pace=pace, retention=_retention(call))
    if operation.dry_run:
        await _preview(operation, stores, plan)
        return
    figures = Figures(
        healthy_s_max=max(HEALTHY_PERIODS * period_s, HEALTHY_S_MIN), log=operation.say
    )
    with _workplace(call) as place, status_page(call.text("listen-status-url"), figures):
        async with interrupt_event() as ending:
            service = Service(operation.client, stores, packer, plan, place.folder, figures)
            await service.run(ending)
    if figures.last_error:
        raise OperationError(f"not everything is stored: {figures.last_error}")
    operation.result(figures.document(), f"stored up to revision {figures.covered_revision}")


def _parts(call: Call, *, may_be_down: bool) -> tuple[list[Store], Packer]:
    """What the flags name; all of it is checked before anything is done."""
    _retention(call)
    urls = filter(None, (call.text("store"), call.text("second-store")))
    stores = [open_store(url, may_be_down=may_be_down) for url in urls]
    places = {
        os.path.realpath(one.url) if "://" not in one.url else one.url.rstrip("/") for one in stores
    }
    if len(places) < len(stores):
        raise ConfigError("--second-store is the same as --store")
    return stores, Packer(call.strings("age-recipient"))


def _retention(call: Call) -> Retention:
    if call.number("keep") < 0:
        raise ConfigError("--keep must not be below 0")
    return Retention(call.number("keep"), call.on("thin"))


def _workplace(call: Call) -> Workplace:
    folder = call.text("work-dir")
    return Workplace(Path(folder) if folder else None)
