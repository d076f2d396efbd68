"""`etcdctl snapshot status` and `restore`: deprecated aliases of the etcdutl commands."""

from kvorum.cli.etcdutl.commands.snapshot import restore_flags, run_restore, show_status
from kvorum.cli.shared.cobra import Context, command
from kvorum.cli.shared.stdio import write_error


@command(
    "status",
    "FILE",
    "Show the status of a snapshot file (deprecated: use etcdutl)",
)
def status(call: Context) -> None:
    _warn_deprecated("status")
    show_status(call)


@command(
    "restore",
    "FILE",
    "Restore a snapshot to a new data directory (deprecated: use etcdutl)",
)
@restore_flags(data_dir_required=False)
def restore(call: Context) -> None:
    _warn_deprecated("restore")
    run_restore(call)


def _warn_deprecated(name: str) -> None:
    write_error(f"Deprecated: Use `etcdutl snapshot {name}` instead.\n\n")
