"""`kvorum keys`, on stock members."""

import re
from itertools import batched

from bench.survey.calls import prefix
from bench.survey.cell import growth, growth_table
from bench.survey.data import APP, KEYS, digest, filled, first_pass, holding, key, texts
from bench.survey.shapes import DOCUMENT, HOT, SHAPES, SIZE, changes, pairs, shaped

READS = {
    "top": "top {prefix} --history --depth=3",
    "tree": "tree {prefix} --depth=3",
    "diff": "diff {prefix} --from-revision={before}",
    "export": "export {prefix}",
}


@growth("kvorum/keys-top", "keys top --history on N keys", size=KEYS // 10)
def top(side, count):
    flag = filled(side.stock, count).flag
    return b"/app/team" in side.run("kvorum", "keys", "top", "--history", flag)


@growth("kvorum/keys-diff", "keys diff of N keys, of which a fifth changed", size=KEYS // 10)
def diff(side, count):
    flags = filled(side.stock, count).flag, f"--from-revision={first_pass(count)}"
    return key(count - 5) in side.run("kvorum", "keys", "diff", "/app/", *flags)


@growth("kvorum/keys-undelete", "keys undelete of N keys", size=3000)
def undelete(side, count):
    with holding(side.stock, texts(count)) as member:
        revision = member.DeleteRange(**APP).header.revision
        flags = member.flag, f"--revision={revision}"
        side.run("kvorum", "keys", "undelete", "--prefix", "/app/", *flags)
        return member.count(b"/app/") == count


@growth("kvorum/keys-deletions", "keys deletions of N keys, 100 in each revision", size=3000)
def deletions(side, count):
    with holding(side.stock, texts(count)) as member:
        keys = sorted(map(key, range(count)))
        for batch in batched(keys, 100, strict=True):
            member.DeleteRange(key=batch[0], range_end=batch[-1] + b"\0")
        output = side.run("kvorum", "keys", "deletions", member.flag)
        return sum(int(n.replace(b",", b"")) for n in re.findall(rb"([\d,]+) key", output)) == count


@growth_table(
    {
        f"keys/{name}-{shape}": (f"{name} of N {shape} keys", line, f"/{shape}/")
        for name, line in READS.items()
        for shape in SHAPES
    }
    | {
        "keys/diff-document": ("diff of a value of N lines", READS["diff"], DOCUMENT),
        "keys/history-hot": ("N / 10 versions of a key", "history {prefix} --limit=100000", HOT),
        "keys/history-document": ("2 versions of N lines", "history {prefix}", DOCUMENT),
    },
    size=SIZE,
)
def read(line, path, side, count):
    member, before = shaped(side.stock, count)
    words = line.format(prefix=path, before=before).split()
    return side.run("kvorum", "keys", *words, member.flag)


def contents(member, path):
    return digest([(kv.key, kv.value) for kv in member.Range(**prefix(path.encode())).kvs])


def by_shape(name):
    return {f"keys/{name}-{shape}": (f"{name} of N {shape} keys", shape) for shape in SHAPES}


@growth_table(by_shape("import"), size=SIZE)
def import_keys(shape, side, count):
    source, path, file = shaped(side.stock, count).member, f"/{shape}/", side.new_folder() / "keys"
    with side.free():
        file.write_bytes(side.run("kvorum", "keys", "export", path, source.flag))
    with side.stock.member() as member:
        side.run("kvorum", "keys", "import", file, member.flag)
        return contents(member, path) == contents(source, path)


@growth_table(by_shape("rollback"), size=SIZE)
def roll_back(shape, side, count):
    with holding(side.stock, pairs(shape, count)) as member:
        path, revision = f"/{shape}/", member.revision()
        before = contents(member, path)
        member.fill(changes(shape, count // 300))  # a rollback must fit into one transaction
        side.run("kvorum", "keys", "rollback", path, f"--to-revision={revision}", member.flag)
        return contents(member, path) == before
