"""`etcdutl verify`."""

from pathlib import Path

from kvorum.cli.etcdutl.file_work import wait_until_free, working
from kvorum.cli.etcdutl.output import check_format, unsupported_format
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.pflag import PATH
from kvorum.cli.shared.stdio import write_text
lazy from kvorum.datadir.verify import verify_data_dir
lazy from kvorum.golang.json import encode


@command(
    "verify",
    "",
    "Verify the integrity and consistency of a stopped member's data directory",
    "Checks the database, the WAL and the Raft snapshots without changing them. Exits with code "
    "1 if there is a problem.",
)
@flag("data-dir", PATH, "", "data directory of the stopped member", required=True)
@flag("wal-dir", PATH, "", "WAL directory, if the member uses --wal-dir")
def verify(call: Context) -> None:
    form = call.get_str("write-out")
    check_format(form)
    if form not in {"simple", "json"}:
        raise unsupported_format(form)
    data_dir, wal_dir = call.get_str("data-dir"), call.get_str("wal-dir")
    with working("Verifying"):
        wait_until_free(call, Path(data_dir) / "member" / "snap" / "db")
        problems = verify_data_dir(Path(data_dir), Path(wal_dir) if wal_dir else None)
    if form == "json":
        write_text(encode({"dataDir": data_dir, "problems": problems}) + "\n")
    else:
        write_text("".join(f"{line}\n" for line in problems or [f"{data_dir}: no problems found"]))
    if problems:
        count = f"{len(problems)} problem{'s' if len(problems) > 1 else ''}"
        raise CommandError(Exit.ERROR, f"{count} found in {data_dir}")
