"""`etcdutl hashkv`."""

from pathlib import Path

from kvorum.cli.etcdutl.file_work import wait_until_free, working
from kvorum.cli.etcdutl.output import Result, check_format, print_result
from kvorum.cli.shared.cobra import Context, command, flag
from kvorum.cli.shared.pflag import INT64
lazy from kvorum.datadir.hashkv import file_hash_kv

HEADINGS = ("hash", "hash revision", "compact revision")


@command(
    "hashkv",
    "FILE",
    "Show the KV history hash of a database file",
    "FILE is a snapshot, or member/snap/db of a stopped member.",
    args_count=1,
)
@flag("rev", INT64, 0, "hash up to this revision (0 means the latest revision)")
def hash_kv(call: Context) -> None:
    form = call.get_str("write-out")
    check_format(form)
    path = Path(call.args[0])
    with working("Hashing"):
        wait_until_free(call, path)
        found = file_hash_kv(path, call.get_int("rev"))
    numbers = (found.hash, found.hash_revision, found.compact_revision)
    print_result(
        form,
        Result(
            cells=[str(number) for number in numbers],
            headings=HEADINGS,
            json=dict(zip(("hash", "hashRevision", "compactRevision"), numbers, strict=True)),
            fields=dict(zip(("Hash", "Hash revision", "Compact revision"), numbers, strict=True)),
        ),
    )
