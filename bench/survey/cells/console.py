"""The requests behind the console's views, on a stock member. The cost is the console's."""

import json
import subprocess
from contextlib import contextmanager

from tests.support.console.running import Console
from tests.support.ops.backup.large_store import fill_store

from bench.survey.cell import growth, growth_table
from bench.survey.data import holding
from bench.survey.shapes import DOCUMENT, HOT, SHAPES, SIZE, document, pairs, shaped

BY_PREFIX = {
    "table": {"fast": True},
    "children": {},
    "search": {"text": "no such text", "values": True, "ignore_case": True, "fast": True},
    "space": {"history": True, "fast": True},
    "delete-preview": {},
}
VIEWS = {
    f"console/{route}-{shape}": (f"N {shape} keys", route, {"prefix": f"/{shape}/", **arguments})
    for route, arguments in BY_PREFIX.items()
    for shape in SHAPES
} | {
    "console/status": ("the overview, with 3 N keys", "status", {}),
    "console/doctor": ("the checks, with 3 N keys", "doctor", {"compare_data": True}),
    "console/leases": ("a page of N / 10 leases", "leases", {}),
    "console/access": ("the users who may read a key", "access", {"key": HOT}),
    "console/history": ("a key with N / 10 versions", "history", {"key": HOT}),
    "console/value": ("the start of a value of N lines", "value", {"key": DOCUMENT}),
    "console/whole": ("a value of N lines", "whole", {"key": DOCUMENT}),
}


@contextmanager
def timed_console(side, member, *more):
    """Yield a new console, which has cached nothing, and count its CPU time meanwhile."""
    flags = "--listen=127.0.0.1:0", "--allow-writes", member.flag, *more
    with side.start("kvorum", "console", *flags, stdout=subprocess.PIPE) as process:
        line = process.stdout.readline()
        assert line, "the console did not start"
        console = Console(line.decode().split()[-1])
        console.call("status")
        with side.cpu(process):
            yield console


@growth_table(VIEWS, size=SIZE)
def view(route, arguments, side, count):
    with timed_console(side, shaped(side.stock, count).member) as console:
        return console.call(route, **arguments)


@growth_table(
    {
        "console/diff": ("two versions of N lines", "diff"),
        "console/conflict": ("a draft of N lines beside the stored value", "conflict"),
        "console/check": ("the syntax of a draft of N lines", "check"),
        "console/indent": ("indent a draft of N lines", "indent"),
    },
    size=SIZE,
)
def edit(route, side, count):
    member, before = shaped(side.stock, count)
    draft = {"key": DOCUMENT, "value": document(count, 3).decode()}
    return view(route, draft | {"before": before, "after": member.revision()}, side, count)


@growth("console/highlight", "N lines of JSON", size=200)
def highlight(side, count):
    return view("highlight", {"text": document(count, 1).decode(), "language": "json"}, side, SIZE)


@growth("console/tail", "replay the puts of N deep keys", size=300)
def tail(side, count):
    body = json.dumps({"prefix": "/deep/", "after": [1]}).encode()
    with (
        holding(side.stock, pairs("deep", count)) as member,
        timed_console(side, member) as console,
        console.open("/api/tail", body) as lines,
    ):
        last = member.revision()
        return any(json.loads(line).get("resume") == [last] for line in lines)


@growth("console/put-and-delete", "put N lines, then delete them with N wide keys", size=SIZE)
def write(side, count):
    with (
        holding(side.stock, pairs("wide", count)) as member,
        timed_console(side, member) as console,
    ):
        console.call("put", key="/wide/new", value=document(count, 1).decode(), mod_revision=0)
        preview = console.call("delete-preview", prefix="/wide/")
        guard = {name: preview[name] for name in ("revision", "digest")}
        console.call("delete", prefix="/wide/", **guard)
        return member.count(b"/wide/") == 0


@growth("console/backups", "a store of N backups with 10 segments each", size=30)
def backups(side, count):
    member, store = shaped(side.stock, SIZE).member, side.new_folder()
    fill_store(store, count, 10, f"{member.Status().header.cluster_id:x}")
    with timed_console(side, member, f"--store={store}") as console:
        return console.call("backups", coverage=True, recent=True)
