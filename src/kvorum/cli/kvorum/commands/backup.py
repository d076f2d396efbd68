"""`kvorum backup`: once, or as a service."""

from __future__ import annotations

from contextlib import aclosing
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from kvorum.cli.kvorum.offline import offline
from kvorum.cli.kvorum.operation import (
    Operation,
    connection_flags,
    dry_run_flag,
    run_operation,
    show_result,
)
from kvorum.cli.kvorum.status_page import status_page
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.interrupts import cleaning_up, interrupt_event
from kvorum.cli.shared.pflag import BOOL, DURATION, INT64, PATH, STRING, STRINGS
from kvorum.cli.shared.stdio import write_error
from kvorum.clock import unix_ms
from kvorum.errors import ConfigError
from kvorum.ops.backup.apart import apart
from kvorum.ops.backup.catalog import Backup, iso, read_catalog
from kvorum.ops.backup.copying import level
from kvorum.ops.backup.figures import Figures
from kvorum.ops.backup.following import Pace
from kvorum.ops.backup.packing import Packer
from kvorum.ops.backup.retention import remove_surplus, surplus_after_next
from kvorum.ops.backup.service import Plan, Service
from kvorum.ops.backup.store import Store, open_store
from kvorum.ops.backup.taking import choose_member, take_backup
from kvorum.ops.backup.workplace import Workplace
from kvorum.ops.outcome import OperationError
from kvorum.ops.view import look
from kvorum.rules.schedule import Schedule

SECOND_NS: Final = 10**9
HEALTHY_PERIODS: Final = 6
"""So many periods without complete changes, and the service is not healthy."""
HEALTHY_S_MIN: Final = 30.0

_TEXT = """\
Without --once it is a service: a full backup at its start and by --schedule, and all changes in \
between, every --changes-period. A follower gives the backup, not the leader. Each one is restored \
beside, started and compared with the member before it counts.

A store is a folder, or a URL such as s3://bucket/path, gs://, az:// or sftp://. Keys and \
addresses come from the variables that each service's own tools have.
"""


@command("backup", "", "Back up a cluster, once or all the time", _TEXT, words_count=0)
@flag("store", STRING, "", "where to: a folder or a URL", required=True)
@flag("second-store", STRING, "", "another one, which gets the same")
@flag("once", BOOL, False, "take one full backup, and end")
@flag("list", BOOL, False, "show what the store has, and end")
@flag("schedule", STRING, "0 * * * *", 'full backups: cron, in UTC  [default: "0 * * * *"]')
@flag("changes-period", DURATION, 5 * SECOND_NS, "store changes so often  [default: 5s]")
@flag("changes-size-bytes", INT64, 8 << 20, "or when there are so many bytes  [default: 8388608]")
@flag("prove-interval", DURATION, 600 * SECOND_NS, "compare the changes so often  [default: 10m]")
@flag("keep", INT64, 0, "so many full backups with their changes; 0: all")
@flag("thin", BOOL, False, "keep all of an hour, hourly for a day, daily a week, weekly 4 weeks")
@flag("age-recipient", STRINGS, [], "encrypt for this public key of age; may be given again")
@flag("work-dir", PATH, "", "room for three databases, not encrypted  [default: $TMPDIR]")
@flag("listen-status-url", STRING, "", "serve /, /metrics and /health, as http://127.0.0.1:2390")
@dry_run_flag
@connection_flags
def backup(call: Call) -> None:
    if call.on("list"):
        _show_store(call)
        return
    with cleaning_up():
        run_operation(call, _once if call.on("once") else _serve)


def _show_store(call: Call) -> None:
    """Show the store; this needs no cluster."""
    with offline():
        found = read_catalog(open_store(call.text("store")), lambda text: write_error(f"{text}\n"))
    text = "\n".join(map(_line, found)) or "there is no whole backup"
    show_result(call, {"backups": [document_of(one) for one in found]}, text)


def _line(one: Backup) -> str:
    return (
        f"{one.folder}  revision {one.revision} of {iso(one.time_ms)}, changes up to revision"
        f" {one.newest} of {iso(one.newest_ms)}"
    )


def document_of(one: Backup) -> dict[str, object]:
    """A backup for programs."""
    return {
        "name": one.folder,
        "cluster_id": one.cluster_id,
        "member": one.member,
        "revision": one.revision,
        "compact_revision": one.compact_revision,
        "time": iso(one.time_ms),
        "newest_revision": one.newest,
        "newest_time": iso(one.newest_ms),
        "size_bytes": one.size_bytes,
        "sha256": one.sha256,
        "hash_kv": one.hash_kv,
        "pieces": len(one.pieces),
    }


async def _preview(operation: Operation, stores: list[Store], plan: Plan | None = None) -> None:
    """Tell what the next full backup would do; `plan` is that of a service."""
    call, now = operation.call, datetime.fromtimestamp(unix_ms() / 1000, UTC)
    view = await look(operation.client)
    chosen = choose_member(view)
    async with aclosing(operation.client.maintenance.snapshot(chosen.endpoint)) as parts:
        await anext(parts)  # the member refuses a user who may take no backup
    member = chosen.label
    lines = [f"would take a backup from {member}, which is near revision {view.revision}"]
    going = {}
    for store in stores:
        names = await apart(store.names)
        going[store.url] = surplus_after_next(
            names, call.number("keep"), thin=call.on("thin"), now=now
        )
        lines.append(f"would store it in {store.url}")
        lines += [f"would remove {folder} from {store.url}" for folder in going[store.url]]
    document = {"member": member, "revision": view.revision, "would_remove": going}
    if plan is not None:
        document["next_full"] = due = iso(int(plan.schedule.next(now).timestamp() * 1000))
        lines.append(f"would store changes every {plan.pace.period_s:g} s")
        lines.append(f"would take the next full backup at {due}")
    operation.result(document, "\n".join(lines))


async def _once(operation: Operation) -> None:
    call = operation.call
    stores, packer = _parts(call)
    if operation.dry_run:
        await _preview(operation, stores)
        return
    with _workplace(call) as place:
        try:
            taken = await take_backup(operation.client, stores, packer, place.folder, operation.say)
            await apart(level, stores, place.folder)
        except OSError as error:
            raise OperationError(f"{error.filename or place.folder}: {error.strerror}") from None
    now = datetime.fromtimestamp(unix_ms() / 1000, UTC)
    for store in stores:
        remove_surplus(store, call.number("keep"), thin=call.on("thin"), now=now)
    found = taken.backup
    operation.result(document_of(found), f"{found.folder}  revision {found.revision}")


async def _serve(operation: Operation) -> None:
    call = operation.call
    stores, packer = _parts(call)
    period_s = call.number("changes-period") / SECOND_NS
    pace = Pace(
        period_s=period_s,
        size_bytes_max=call.number("changes-size-bytes"),
        prove_s=call.number("prove-interval") / SECOND_NS,
    )
    if pace.period_s <= 0 or pace.size_bytes_max <= 0:
        raise ConfigError("--changes-period and --changes-size-bytes must be above 0")
    plan = Plan(
        schedule=Schedule(call.text("schedule")),
        pace=pace,
        keep=call.number("keep"),
        thin=call.on("thin"),
    )
    if operation.dry_run:
        await _preview(operation, stores, plan)
        return
    figures = Figures(healthy_s_max=max(HEALTHY_PERIODS * period_s, HEALTHY_S_MIN))
    with _workplace(call) as place, status_page(call.text("listen-status-url"), figures):
        async with interrupt_event() as ending:
            service = Service(
                operation.client,
                stores,
                packer,
                plan,
                place.folder,
                figures,
                operation.say,
            )
            await service.run(ending)
    if figures.last_error:
        raise OperationError(f"not everything is stored: {figures.last_error}")
    operation.result(figures.document(), f"stored up to revision {figures.covered_revision}")


def _parts(call: Call) -> tuple[list[Store], Packer]:
    """What the flags name; all of it is checked before anything is done."""
    if call.number("keep") < 0:
        raise ConfigError("--keep must not be below 0")
    urls = filter(None, (call.text("store"), call.text("second-store")))
    return [open_store(url) for url in urls], Packer(call.strings("age-recipient"))


def _workplace(call: Call) -> Workplace:
    folder = call.text("work-dir")
    return Workplace(Path(folder) if folder else None)
