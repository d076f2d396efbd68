"""The Maintenance service, and compaction."""

from bench.survey.cell import cell, growth, table
from bench.survey.data import filled, key, restored, snapshot_status, texts


def small_calls(member):
    members, alarms = member.MemberList().members, member.Alarm().alarms
    return member.Status().header.revision, len(members), len(alarms)


@table(
    {
        "maintenance/small-calls": ("Status, MemberList and Alarm, 200 times", 200, small_calls),
        "maintenance/hashkv": ("HashKV of 60,000 rows, 3 times", 3, lambda m: m.HashKV().hash),
        # The hash covers the member's ID, so it differs between the sides.
        "maintenance/hash": ("Hash of 60,000 rows, 3 times", 3, lambda m: m.Hash().header.revision),
    }
)
def repeat(times, call, side):
    with side.cpu(member := filled(side)):
        return [call(member) for _ in range(times)]


@cell("maintenance/snapshot", "Snapshot of 60,000 rows")
def snapshot(side):
    with side.cpu(member := filled(side)):
        path = member.save(side.new_folder() / "snapshot")
    return snapshot_status(side, path)


@cell("maintenance/compact", "a compaction that removes 20,000 of 120,000 rows")
def compact(side):
    with restored(side).start() as member:
        with side.cpu(member):
            member.Compact(revision=member.revision(), physical=True)
        return member.HashKV().hash


@cell("maintenance/defrag", "Defragment of 60,000 rows")
def defragment(side):
    with side.cpu(member := filled(side)):
        member.Defragment()
    return member.HashKV().hash


@growth("audit/deletes", "N deletes, each with a line in the audit log", size=500)
def audited_deletes(side, count):
    log = side.new_folder() / "audit.log"
    with side.member(f"--audit-log={log}") as member:
        member.fill(texts(count))
        with side.cpu(member):
            member.many("DeleteRange", ({"key": key(number)} for number in range(count)))
        member.server.terminate()
    return log.read_text().count("KV/DeleteRange") == count
