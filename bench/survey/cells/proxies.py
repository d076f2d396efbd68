"""The gRPC proxy and the TCP gateway, each in front of a stock member."""

from contextlib import contextmanager

from tests.support.waiting import wait_until

from bench.survey.calls import prefix, put_op
from bench.survey.cell import cell
from bench.survey.data import (
    APP,
    EVENTS,
    digest,
    digest_events,
    digest_response,
    filled,
    holding,
    key,
    names,
    shared,
    text,
)

WATCHERS = "etcd_debugging_mvcc_watcher_total"


@contextmanager
def watching(proxy, member, *watches):
    """Wait for the member's watch too: stock's proxy confirms one before it has created its own."""
    before = member.server.metric(WATCHERS)
    with proxy.watch(*watches) as take:
        wait_until(lambda: member.server.metric(WATCHERS) > before, "the proxy does not watch")
        yield take


def single_gets(proxy):
    return digest([proxy.Range(key=key(n)).kvs[0].value for n in range(500)])


@cell(
    "proxy/put-with-full-cache", "400 puts after 2,000 other reads were cached, 5 times", rounds=1
)
def put_with_full_cache(side):
    reads = [{"key": b"/cached/%d" % n, "serializable": True} for n in range(2000)]
    puts = [put_op(b"/proxied/%d" % n) for n in range(20)]
    with side.proxy("grpc-proxy", shared(side.stock)) as proxy:
        for _ in range(5):
            proxy.many("Range", reads)
            with side.cpu(proxy):
                outcomes = [proxy.Txn(success=puts).succeeded for _ in range(20)]
    return outcomes


@cell("proxy/get", "500 gets of one key")
def get(side):
    with side.proxy("grpc-proxy", filled(side.stock)) as proxy, side.cpu(proxy):
        return single_gets(proxy)


@cell("proxy/namespace-50k", "50,000 keys and 60,000 events, with --namespace", rounds=1)
def namespace(side):
    proxy, teams = (
        side.proxy("grpc-proxy", filled(side.stock), "--namespace=/app/"),
        prefix(b"team"),
    )
    with proxy, side.cpu(proxy):
        response = proxy.Range(**teams)
        with proxy.watch(teams | {"start_revision": 1}) as take:
            events = take(EVENTS)
    return digest_response(response), digest_events(events)


@cell("proxy/watch-fan-out", "50 puts to 200 coalesced watches", rounds=1)
def fan_out(side):
    with (
        side.stock.member() as member,
        side.proxy("grpc-proxy", member) as proxy,
        watching(proxy, member, *[prefix(b"/fan/")] * 200) as take,
        side.cpu(proxy),
    ):
        for n in range(50):
            member.Put(key=b"/fan/k", value=text(n))
            events = take(200 * (n + 1))
    return digest_events(events)


@cell("proxy/large-delete", "a watched delete of 30,000 keys; CPU of proxy and member", rounds=1)
def large_delete(side):
    with (
        holding(side.stock, names(30_000, key_bytes=70)) as member,
        side.proxy("grpc-proxy", member) as proxy,
        watching(proxy, member, APP) as take,
        side.cpu(proxy, member),
    ):
        member.DeleteRange(**APP)
        events = take(30_000)
    return digest_events(events)


@cell("gateway/gets-and-bulk", "500 gets of one key, and 3 of 50,000 keys", rounds=1)
def gateway(side):
    with side.proxy("gateway", filled(side.stock)) as proxy, side.cpu(proxy):
        return single_gets(proxy), [proxy.Range(**APP).count for _ in range(3)]
