"""`etcdutl defrag`."""

from pathlib import Path

from kvorum.cli.etcdutl.file_work import describe, wait_until_free, working
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.pflag import PATH
from kvorum.cli.shared.stdio import write_error
from kvorum.errors import KvorumError
from kvorum.golang.text import format_size
lazy from kvorum.datadir.defrag import defrag as defrag_files


@command(
    "defrag",
    "",
    "Defragment the database of a stopped member",
    "Requires free disk space for a second copy of the database.",
)
@flag("data-dir", PATH, "", "data directory of the stopped member", required=True)
def defrag(call: Context) -> None:
    data_dir = Path(call.get_str("data-dir"))
    path = data_dir / "member" / "snap" / "db"
    with working("Defragmenting") as work:
        work.log.info("defragmenting", path=path)
        wait_until_free(call, path)
        try:
            sizes = defrag_files(data_dir, work.bar.report)
        except (KvorumError, OSError) as error:
            work.bar.clear()
            write_error(f"Failed to defragment etcd data[{data_dir}] ({describe(error)})\n")
            raise CommandError(Exit.ERROR, text=None) from error
        work.log.info(
            "finished defragmenting directory",
            path=path,
            current_db_size_bytes_diff=sizes.after_bytes - sizes.before_bytes,
            current_db_size_bytes=sizes.after_bytes,
            current_db_size=format_size(sizes.after_bytes),
        )
