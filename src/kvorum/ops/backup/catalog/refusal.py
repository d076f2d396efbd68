"""Messages for when a restore cannot choose a lineage (one history's backups); see `choice`."""

from kvorum.golang.text import format_size
from kvorum.ops.backup.catalog.choice import Choice, choose_lineage
from kvorum.ops.backup.catalog.layout import format_time
from kvorum.ops.backup.catalog.lineage import Lineage
from kvorum.ops.backup.catalog.recent import read_recent
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import Store
from kvorum.ops.operation.errors import ProgressCallback


def describe_refusal(choice: Choice) -> str:
    # On one line, because docs/operate/helm/restore.md finds it in a Pod's log with grep.
    flags = (f"--lineage={one.id} {describe_option(one)}" for one in choice.options)
    return f"{choice.refusal}; pass {', or '.join(flags)}"


def describe_option(lineage: Lineage) -> str:
    """Return what tells a history from others, which may have the same cluster ID."""
    last = lineage.last
    return (
        f"(cluster {last.cluster_id}), with revision {lineage.newest} and a full backup of"
        f" {format_size(last.size_bytes)}, from {format_time(lineage.backups[0].time_ms)} to"
        f" {format_time(lineage.newest_ms)}"
    )


def warn_of_refusal(store: Store, report_progress: ProgressCallback) -> None:
    """Warn if a restore from a store needs a flag, while the operator has time to look into it."""
    try:
        catalog = read_recent(store)
        read_error = catalog.read_error
    except StoreError as error:
        read_error = str(error)
    if read_error:
        report_progress(f"warning: not checked whether a restore needs --lineage: {read_error}")
    elif catalog.backups and (choice := choose_lineage(catalog.backups)).refusal:
        report_progress(
            f"warning: a restore from {store.url} would refuse to choose between the lineages"
            f" {', '.join(one.id for one in choice.options)}, because {choice.refusal}. To end"
            " that, find the lineage with the right data, and move the backups of all others out"
            " of this store and any secondary one. `kvorum backup --list --store=STORE` shows"
            " their directories. Until then, a restore needs --lineage"
        )
