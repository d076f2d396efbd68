"""The offline commands, on a snapshot that stock wrote after a compaction."""

from bench.survey.cell import cell
from bench.survey.data import compacted_snapshot, restore, restored

CHECKSUM_BYTES = 32


@cell("etcdutl/status", "snapshot status of 120,000 rows")
def status(side):
    return side.run("etcdutl", "snapshot", "status", compacted_snapshot(side.stock))


@cell("etcdutl/hashkv", "hashkv of 120,000 rows")
def hashkv(side):
    copy = side.new_folder() / "db"  # stock writes to it
    copy.write_bytes(compacted_snapshot(side.stock).read_bytes()[:-CHECKSUM_BYTES])
    output = side.run("etcdutl", "hashkv", copy)
    copy.unlink()
    return output


@cell("etcdutl/restore", "snapshot restore of 120,000 rows")
def snapshot_restore(side):
    with restore(side).start() as member:
        return member.HashKV().hash


@cell("etcdutl/defrag", "defrag of the restored directory")
def defrag(side):
    with restored(side) as member:
        side.run("etcdutl", "defrag", f"--data-dir={member.server.data_dir}")
        return member.start().HashKV().hash
