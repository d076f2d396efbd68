"""Many watches, versions and leased or deleted keys on one new member."""

from bench.survey.calls import prefix
from bench.survey.cell import table
from bench.survey.data import digest, digest_events
from bench.survey.shapes import pairs


def watch_all(member, watches):
    with member.watch(*watches) as take:
        member.Put(key=b"/m", value=b"v")
        return digest_events(take(len(watches)))


def equal_watches(member, count):
    return watch_all(member, [prefix(b"/")] * count)


def nested_watches(member, count):
    ranges = [{"key": b"/a%06d" % n, "range_end": b"/z%06d" % (count - n)} for n in range(count)]
    return watch_all(member, ranges)


def versions(member, count):
    member.many("Put", [{"key": b"hot", "value": b"v"}] * count)
    reads = member.many("Range", ({"key": b"hot", "revision": n + 2} for n in range(count)))
    return digest([response.kvs[0].version for response in reads])


def moved_keys(member, count):
    member.many("LeaseGrant", ({"ID": one, "TTL": 3600} for one in (1, 2)))
    for lease in (1, 2):
        member.fill(pairs("wide", count), lease=lease)
    return digest(sorted(member.LeaseTimeToLive(ID=2, keys=True).keys))


def pages(member, count):
    """Read the live keys that are left between deleted ones."""
    keys = sorted(key for key, _ in pairs("binary", count))
    member.fill((key, b"v") for key in keys)
    member.DeleteRange(key=keys[0], range_end=keys[count * 9 // 10])
    requests = ({"key": key, "range_end": b"\0", "limit": 5} for key in keys[::20])
    return digest([response.count for response in member.many("Range", requests)])


@table(
    {
        "crowd/equal-watches": ("N watches of one prefix, and a put", equal_watches),
        "crowd/nested-watches": ("N watches of nested ranges, and a put", nested_watches),
        "crowd/versions": ("write and read N versions of one key", versions),
    },
    size=500,
)
@table(
    {
        "crowd/moved-keys": ("move N keys to another lease", moved_keys),
        "crowd/pages": ("N / 20 pages of N keys, most of them deleted", pages),
    },
    size=3000,
)
def on_new_member(work, side, count):
    with side.member() as member, side.cpu(member):
        answer = work(member, count)
        member.wait_committed(member.revision())  # or only the large input would pay for it
    return answer
