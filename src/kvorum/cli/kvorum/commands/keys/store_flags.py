"""`--store` and the flags that name a point in the history, by its revision or its time."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from kvorum.cli.kvorum.runner import Operation
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.pflag import STRING, STRINGS
from kvorum.errors import ConfigError
from kvorum.golang.values import GoParseError, parse_duration_ns
from kvorum.ops.backup.catalog.layout import format_time, parse_time
from kvorum.ops.keys.history_reader import History, in_thread
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.runtime.clock import unix_ms
lazy from kvorum.ops.archive.opening import ArchiveRequest, open_archive

NEED_STORE = ("age-identity", "lineage", "to-time", "from-time", "since")
SEARCH_MS = 24 * 3600 * 1000
"""How far a command that only reads searches a store, by default."""
NS_PER_MS = 1_000_000


def store_flags[OwnerT: Callable[..., None]](owner: OwnerT) -> OwnerT:
    """Add the flags that extend the history behind the last compaction."""
    for add in (
        flag("lineage", STRING, "", "read only this lineage of the store, even another cluster's"),
        flag("age-identity", STRINGS, [], "file with the age private key of encrypted backups"),
        flag("store", STRING, "", "read compacted history from this backup store or snapshot file"),
    ):
        owner = add(owner)
    return owner


def time_flag[OwnerT: Callable[..., None]](side: str) -> Callable[[OwnerT], OwnerT]:
    text = f"like --{side}-revision, but a time, e.g. 2027-01-05T09:00Z; needs --store"
    return flag(f"{side}-time", STRING, "", text)


def since_flag[OwnerT: Callable[..., None]](default: str) -> Callable[[OwnerT], OwnerT]:
    text = f"search the store for deletions back to this time, or for this long, e.g. 72h{default}"
    return flag("since", STRING, "", text)


def is_given(call: Context, *names: str) -> bool:
    return any(name in call.flag_set.changed for name in names)


def has_point(call: Context, side: str) -> bool:
    """Return whether the revision or the time of `side`, `to` or `from`, is given."""
    return is_given(call, f"{side}-revision", f"{side}-time")


def reject_together(call: Context, name: str, *others: str) -> None:
    for other in others:
        if is_given(call, name) and is_given(call, other):
            raise ConfigError(f"--{other} cannot be combined with --{name}")


def _check_flags(call: Context) -> None:
    if is_given(call, "store") and not call.get_str("store"):
        raise ConfigError("--store must not be empty")
    if is_given(call, "lineage") and not call.get_str("lineage"):
        raise ConfigError("--lineage must not be empty")
    for name in NEED_STORE:
        if is_given(call, name) and not is_given(call, "store"):
            reason = "" if name in NEED_STORE[:2] else ": only backups record times"
            raise ConfigError(f"--{name} needs --store{reason}")
    for side in ("to", "from"):
        reject_together(call, f"{side}-revision", f"{side}-time")
        if is_given(call, f"{side}-time"):
            _time_of(call, f"{side}-time")
    if is_given(call, "since"):
        since_ms(call)


@asynccontextmanager
async def open_history(
    operation: Operation, keys: Range, is_selected: Callable[[bytes], bool] | None = None
) -> AsyncIterator[History]:
    """Yield the history of a range. `is_selected` widens or narrows what is read of a store."""
    call, client = operation.call, operation.client
    _check_flags(call)
    if not is_given(call, "store"):
        yield History(client, None, operation.report_progress)
        return
    request = ArchiveRequest(
        store=call.get_str("store"),
        identities=[Path(name) for name in call.get_strings("age-identity")],
        lineage=call.get_str("lineage"),
        keys=keys,
        is_selected=is_selected or (lambda key: is_in_range(key, keys)),
    )
    async with open_archive(client, request, operation.checks) as archive:
        yield History(client, archive, operation.report_progress)


async def revision_of(operation: Operation, history: History, side: str) -> int:
    """Return the revision that --SIDE-revision or --SIDE-time names; 0 without them."""
    call, name = operation.call, f"{side}-time"
    if not is_given(call, name):
        return call.get_int(f"{side}-revision")
    assert history.archive is not None
    time_ms = _time_of(call, name)
    revision = await in_thread(history.archive.revision_at, time_ms, f"--{name}")
    operation.report_progress(f"at {format_time(time_ms)}, the revision was {revision}")
    return revision


def since_ms(call: Context) -> int:
    """Return --since, which is a time or a duration before now, in Unix milliseconds."""
    try:
        duration_ms = parse_duration_ns(call.get_str("since")) // NS_PER_MS
    except GoParseError:
        return _time_of(call, "since", ", or a duration like 72h")
    if duration_ms <= 0:
        raise ConfigError("--since must be a time, or a duration above 0")
    return max(unix_ms() - duration_ms, 0)


async def search_limit(operation: Operation, history: History, default_ms: int = 0) -> int:
    """Return the revision of --since, or of `default_ms` ago, at which a search ends; 0: none."""
    if (archive := history.archive) is None:
        return 0
    if not is_given(operation.call, "since"):
        return await in_thread(archive.revision_before, unix_ms() - default_ms) if default_ms else 0
    if archive.is_file:
        raise ConfigError("a snapshot file has no times; leave out --since")
    return await in_thread(archive.revision_before, since_ms(operation.call))


def _time_of(call: Context, name: str, other_form: str = "") -> int:
    try:
        return parse_time(call.get_str(name), f"--{name}")
    except ConfigError as error:
        raise ConfigError(f"{error}{other_form if 'must be like' in str(error) else ''}") from None
