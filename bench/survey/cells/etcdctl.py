"""Both programs ask the same stock member, so their output must be equal."""

from base64 import b64encode
from functools import cache

from bench.survey.calls import prefix
from bench.survey.cell import cell, table
from bench.survey.data import (
    KEYS,
    binary,
    digest,
    filled,
    holding,
    key,
    shared,
    snapshot_status,
    text,
)

FORMATS = ("simple", "json", "fields", "protobuf")
ONE, ALL = f"get {key(1).decode()}", "get --prefix /app/"


@cache
def binary_values(stock):
    # No long UTF-8 sequences: which of them are printable depends on the version of Unicode.
    short = bytes(range(0xE0)).ljust(256, b"\xff")
    return holding(stock, ((key(n), binary(n, 1000).translate(short)) for n in range(5000)))


@table(
    {
        f"etcdctl/get-1-{name}": (f"one key, -w {name}", filled, f"{ONE} -w {name}")
        for name in FORMATS
    }
    | {
        "etcdctl/member-list-table": ("member list -w table", filled, "member list -w table"),
        "etcdctl/alarm-list": ("alarm list, which loads the client library", filled, "alarm list"),
    },
    rounds=5,
)
@table(
    {
        f"etcdctl/get-50k-{name}": (
            f"50,000 keys of 200 bytes, -w {name}",
            filled,
            f"{ALL} -w {name}",
        )
        for name in FORMATS
    }
    | {
        "etcdctl/get-50k-hex": ("50,000 keys of 200 bytes, --hex", filled, f"{ALL} --hex"),
        "etcdctl/get-binary-fields": (
            "5,000 binary values of 1 kB, -w fields",
            binary_values,
            f"{ALL} -w fields",
        ),
    }
)
def command(member_of, line, side):
    flags = member_of(side.stock).flag, "--command-timeout=60s"
    return digest(side.run("etcdctl", *flags, *line.split()))


@table(
    {
        f"etcdctl/watch-60k-{name}": (f"a history of 60,000 events, -w {name}", name)
        for name in FORMATS[:2]
    }
)
def watch(name, side):
    last = text(5 - KEYS)
    last = last if name == "simple" else b64encode(last)
    words = filled(side.stock).flag, "watch", "--prefix", "/app/", "--rev=1", "-w", name
    return digest(side.run("etcdctl", *words, until=lambda end: last in end and end[-1:] == b"\n"))


@cell("etcdctl/snapshot-save", "snapshot save of 50,000 keys")
def snapshot_save(side):
    path = side.new_folder() / "snapshot"
    side.run("etcdctl", filled(side.stock).flag, "snapshot", "save", path)
    return snapshot_status(side, path)


@cell("etcdctl/make-mirror", "copy 2,000 keys to another cluster", rounds=1)
def make_mirror(side):
    source, target = filled(side.stock, 2000), shared(side.stock)
    copies = b"/mirror/%d/" % side.is_stock
    words = (
        "make-mirror",
        "--prefix=/app/",
        f"--dest-prefix={copies.decode()}",
        target.server.target,
    )
    side.run("etcdctl", source.flag, *words, until=lambda _: target.count(copies) == 2000)
    return digest([kv.value for kv in target.Range(**prefix(copies)).kvs])
