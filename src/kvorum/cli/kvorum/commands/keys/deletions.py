"""`kvorum keys deletions`: what was deleted, when and where.

A `Gap` is the revisions `(low, high]`, whose changes are unknown. A root is an API server's prefix.
`BUSY` names Events, Leases and Pods. `History.deletions` yields gaps and `(key, revision)` pairs.
"""

from collections import Counter

from kvorum.cli.kvorum.commands.keys.key_format import prefix_of
from kvorum.cli.kvorum.commands.keys.store_flags import (
    SEARCH_MS,
    is_given,
    open_history,
    search_limit,
    since_flag,
    store_flags,
)
from kvorum.cli.kvorum.commands.keys.undelete import namespace_selection
from kvorum.cli.kvorum.root import KEYS
from kvorum.cli.kvorum.runner import Operation, connection_flags, run_operation, skip_check_flag
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.pflag import STRING
from kvorum.ops.backup.catalog.layout import format_time
from kvorum.ops.keys.deletions import (
    BUSY,
    Deletion,
    describe_deletions,
    format_revisions,
    group_deletions,
    namespace_of,
)
from kvorum.ops.keys.history_reader import Gap, History
from kvorum.ops.keys.kubernetes import known_roots, root_of, split_key
from kvorum.ops.keys.kubernetes_roots import learn_roots
from kvorum.ops.keys.names import common_prefix, format_key
from kvorum.ops.keys.pager import is_in_range
from kvorum.ops.keys.rollback import USE_STORE, explaining_revisions
from kvorum.ops.operation.checks import CHECKSUM_CHECK
from kvorum.ops.operation.output import pluralize


@KEYS.command(
    "deletions",
    "[PREFIX]",
    """\
A line has the deletions of one place, until a minute passes without one. Keys with a lease, and
Kubernetes' Events, Leases, Pods, endpoints and owned objects are left out. To undo a line:

  kvorum keys undelete --namespace=WHERE --revision=REVISIONS     # a namespace
  kvorum keys undelete WHERE --prefix --revision=REVISIONS        # anything else
""",
)
@flag("namespace", STRING, "", "list only this namespace, and also its Pods without an owner")
@since_flag("  [default: 24h]")
@store_flags
@skip_check_flag(CHECKSUM_CHECK)
@connection_flags
def deletions(call: Context) -> None:
    run_operation(call, _deletions)


async def _deletions(operation: Operation) -> None:
    call, client = operation.call, operation.client
    selection = namespace_selection(call) if is_given(call, "namespace") else None
    keys = selection.keys if selection else prefix_of(call)
    await learn_roots(client, [keys[0] + b"/"])
    busy = tuple(root + resource for root in known_roots.get() for resource in BUSY)

    def is_shown(key: bytes) -> bool:
        return (
            selection.has(key) if selection else not key.startswith(busy) and is_in_range(key, keys)
        )

    async with (
        open_history(operation, keys, is_shown) as history,
        explaining_revisions(history, keys, first=0, last=0),
    ):
        since, deleted, gaps = await search_limit(operation, history, SEARCH_MS), [], []
        async for one in history.deletions(keys, since, await history.newest(keys)):
            if isinstance(one, Gap):
                gaps.append(one)
            # The keys that a gap has lost follow it, with its first revision as a mere guess.
            elif is_shown(one[0]) and not (gaps and gaps[-1].low + 1 == one[1]):
                deleted.append(one)
        bursts = await group_deletions(history, await describe_deletions(history, deleted))
        lines = [await _describe(history, burst) for burst in bursts]
    for gap in gaps:
        text = (
            f"deletions in {gap} are unknown"
            if gap.low
            else f"the history begins at revision {gap.high}"
        )
        operation.report_progress(f"note: {text}" + f"; {USE_STORE}" * (not history.archive))
    # Only a store has times, so without one there is no first column.
    names = ("began", "revisions", "where", "deleted")[not history.archive :]
    rows = [
        [name.upper() for name in names],
        *([line[name] or "-" for name in names] for line in lines),
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    text = "\n".join("  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows)
    document = {"deletions": lines, "gaps": [[gap.low + 1, gap.high] for gap in gaps]}
    operation.result(document, text if lines else "no deletions")


async def _describe(history: History, burst: list[Deletion]) -> dict[str, str | None]:
    """Return the line of a burst: the deletions of one place, without a long pause."""
    began, namespace = min(one.began for one in burst), namespace_of(burst[0])
    revisions = [one.revision for one in burst]
    # Not from `began`, which for a stuck deletion may be compacted, or lie before other lines.
    span = range(revisions[0], revisions[-1] + 1)
    where = common_prefix(*(one.key for one in burst))
    if any(one.key != where for one in burst):
        where = where[: where.rfind(b"/") + 1]
    counts = Counter(split_key(one.key)[0] for one in burst if one.is_object)
    parts = ["the namespace"] * bool(counts.pop(b"namespaces", 0))
    parts += (f"{count} {format_key(resource)}" for resource, count in sorted(counts.items()))
    time_ms = await history.time_of(began)
    return {
        "began": format_time(time_ms) if time_ms else None,
        # Only --namespace keeps out what was deleted in between.
        "revisions": format_revisions(span if namespace else revisions),
        "where": format_key(namespace or where),
        "etcd_prefix": format_key(root_of(burst[0].key)) if namespace else None,
        "deleted": ", ".join(parts) or pluralize(len(burst), "key"),
    }
