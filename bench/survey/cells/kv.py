"""Ranges, transactions, puts and deletes."""

from bench.survey.calls import put_op
from bench.survey.cell import cell, table
from bench.survey.data import (
    APP,
    KEYS,
    binary,
    digest,
    digest_response,
    filled,
    first_pass,
    holding,
    key,
    names,
    shared,
    text,
    texts,
)

RANGES = {
    "keys-only": ("the names of 50,000 keys", 2, {"keys_only": True}),
    "count-only": ("the count of 50,000 keys", 50, {"count_only": True}),
    "old-revision": ("50,000 keys before a fifth changed", 2, {"revision": first_pass(KEYS)}),
    "sort-by-value": ("50,000 keys by value", 2, {"sort_target": "VALUE", "sort_order": "ASCEND"}),
    "last-10": ("the last 10 of 50,000 keys", 3, {"sort_order": "DESCEND", "limit": 10}),
    "changed-since": ("the newest 1,000 of 50,000 keys", 3, {"min_mod_revision": 592}),
}


@table(
    {
        f"range/{name}": (f"{about}, {times} times", times, fields)
        for name, (about, times, fields) in RANGES.items()
    }
)
def read(times, fields, side):
    with side.cpu(member := filled(side)):
        responses = [member.Range(**APP, **fields) for _ in range(times)]
    return digest_response(responses[-1])


@cell("txn/128-gets", "a transaction of 128 gets, 100 times")
def gets(side):
    operations = [{"request_range": {"key": key(7 * n)}} for n in range(128)]
    with side.cpu(member := filled(side)):
        responses = [member.Txn(success=operations) for _ in range(100)]
    return digest([one.response_range.kvs[0].value for one in responses[-1].responses])


@cell("txn/compare-range", "compare the values of 50,000 keys, 3 times")
def compare_range(side):
    compare = APP | {"target": "VALUE", "result": "NOT_EQUAL", "value": b"x"}
    with side.cpu(member := filled(side)):
        return [member.Txn(compare=[compare]).succeeded for _ in range(3)]


@cell("txn/128-swaps", "128 comparisons and 128 puts with prev_kv, 50 times")
def swaps(side):
    keys = [b"/swap/%d" % n for n in range(128)]
    compares = [{"key": k, "target": "VERSION", "result": "LESS", "version": 1000} for k in keys]
    with side.cpu(member := shared(side)):
        for n in range(50):
            puts = [put_op(one, text(n, 100), prev_kv=True) for one in keys]
            response = member.Txn(compare=compares, success=puts)
    return digest([one.response_put.prev_kv.value for one in response.responses])


@cell("txn/nested", "30 nested transactions that compare, and put or delete, 100 times")
def nested(side):
    def toggle(name):
        return {
            "compare": [{"key": name, "target": "VERSION", "version": 0}],
            "success": [put_op(name)],
            "failure": [{"request_delete_range": {"key": name}}],
        }

    operations = [{"request_txn": toggle(b"/nest/%d" % n)} for n in range(30)]
    with side.cpu(member := shared(side)):
        responses = [member.Txn(success=operations) for _ in range(100)]
    return [one.responses[0].response_txn.succeeded for one in responses]


@cell("txn/128-deletes", "a transaction of 128 deletes with prev_kv, 100 times")
def deletes(side):
    operations = [{"request_delete_range": {"key": key(n), "prev_kv": True}} for n in range(12_800)]
    with holding(side, names(12_800)) as member:
        with side.cpu(member):
            for at in range(0, 12_800, 128):
                member.Txn(success=operations[at : at + 128])
        return member.HashKV().hash


@cell("put/1-mb", "values of 1 MB, 20 times", rounds=1)
def large_puts(side):
    with side.member() as member, side.cpu(member):
        for n in range(20):
            member.Put(key=b"large", value=binary(n, 1_000_000))
        return member.HashKV().hash


@cell("delete/20k-prev-kv", "delete 20,000 keys with prev_kv, and commit", rounds=1)
def large_delete(side):
    with holding(side, texts(20_000)) as member, side.cpu(member):
        response = member.DeleteRange(**APP, prev_kv=True)
        member.wait_committed(response.header.revision)
    return digest_response(response)
