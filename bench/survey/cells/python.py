"""`Etcd` and `AsyncEtcd`, on stock members. The cost is the program's."""

from bench.survey import client_calls
from bench.survey.cell import growth_table, table
from bench.survey.client_calls import BULK, NAMESPACED, SINGLE
from bench.survey.data import filled, holding
from bench.survey.shapes import SIZE, pairs, shaped

PROGRAMS = {
    "get-prefix": ("lists", "print(len(etcd.get_prefix('/app/')))"),
    "cache": ("caches", "with etcd.cache('/app/') as copy: print(len(copy.snapshot()))"),
}


@table(
    {
        f"python/{name}": (f"a program that {verb} 50,000 keys; stock: etcdctl get", line)
        for name, (verb, line) in PROGRAMS.items()
    },
    kind="nearest",
)
def program(line, side):
    member = filled(side.stock)
    if side.is_stock:
        return side.run("etcdctl", member.flag, "get", "--prefix", "/app/").count(b"/app/")
    source = f"import kvorum\nwith kvorum.Etcd({member.server.client_url!r}) as etcd:\n {line}"
    return int(side.run("python", "-c", source))


def rows(calls, about):
    return {
        f"{client}/{name}": (about, client, name)
        for client in ("Etcd", "AsyncEtcd")
        for name in calls
    }


def run_calls(client, name, member, side, count):
    """Count only the calls, since the imports would hide how they grow."""
    with side.free():
        output = side.run(
            "python", client_calls.__file__, client, name, member.server.target, count
        )
    side.cost_s += float(output)
    return True


def in_namespace(*calls):
    return rows([name + NAMESPACED for name in calls], "the same as without, in a namespace")


@growth_table(in_namespace("get_prefix", "watch_prefix-history"), size=SIZE, rounds=3)
@growth_table(rows(BULK, "one call for N deep keys"), size=SIZE, rounds=3)
def bulk(client, name, side, count):
    return run_calls(client, name, shaped(side.stock, count).member, side, count)


@growth_table(in_namespace("put", "transaction"), size=50, rounds=3)
@growth_table(rows(SINGLE, "N calls; what they open stays open"), size=50, rounds=3)
def single(client, name, side, count):
    with holding(side.stock, pairs("deep", count)) as member:
        return run_calls(client, name, member, side, count)
