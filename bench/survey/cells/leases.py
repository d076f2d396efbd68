"""Leases, and the locks and elections that are built on them."""

from functools import cache
from queue import SimpleQueue

from bench.survey.calls import TIMEOUT_S
from bench.survey.cell import cell
from bench.survey.data import APP, digest, digest_events, key, names, shared


def grant(member, ids, ttl_s=3600):
    member.many("LeaseGrant", ({"ID": one, "TTL": ttl_s} for one in ids))


def with_leases(side, count):
    """Return a new member whose first lease has 20,000 keys."""
    member = side.member()
    grant(member, range(1, count + 1))
    member.wait_committed(member.fill(names(20_000), lease=1))
    return member


leased = cache(with_leases)


@cell("lease/ttl-20k-keys", "LeaseTimeToLive with 20,000 keys, 20 times")
def time_to_live(side):
    with side.cpu(member := leased(side, 5000)):
        responses = [member.LeaseTimeToLive(ID=1, keys=True) for _ in range(20)]
    return digest(sorted(responses[-1].keys))


@cell("lease/list-5k", "list 5,000 leases, 30 times")
def list_leases(side):
    with side.cpu(member := leased(side, 5000)):
        responses = [member.LeaseLeases() for _ in range(30)]
    return sorted(lease.ID for lease in responses[-1].leases)


@cell("lease/revoke-20k-keys", "revoke a lease with 20,000 keys, and commit")
def revoke(side):
    with with_leases(side, 1) as member:
        with side.cpu(member):
            member.wait_committed(member.LeaseRevoke(ID=1).header.revision)
        return member.HashKV().hash


@cell("lease/expire-1k", "1,000 leases with a key each expire", rounds=1)
def expire(side):
    ids = range(1, 1001)
    with side.member() as member, member.watch(APP | {"filters": ["NOPUT"]}) as take:
        grant(member, ids, ttl_s=4)
        member.many("Put", ({"key": key(one), "lease": one} for one in ids))
        with side.cpu(member):
            return digest_events(take(len(ids)))


@cell("lock/queue-100", "100 waiters take and release one lock")
def lock_queue(side):
    member, ids = shared(side), [1000 * side.round + n for n in range(1, 101)]
    grant(member, ids)
    acquired, keys = SimpleQueue(), []
    with side.cpu(member):
        for one in ids:
            member.begin("Lock", {"name": b"/lock", "lease": one}).add_done_callback(acquired.put)
        for _ in ids:
            keys.append(acquired.get(timeout=TIMEOUT_S).result().key)
            member.Unlock(key=keys[-1])
    return sorted(keys)


@cell("election/proclaim", "100 Proclaim and Leader calls with 20 observers")
def proclaim(side):
    member, lease, name = shared(side), 10_000 + side.round, b"/election"
    grant(member, [lease])
    leader = member.Campaign(name=name, lease=lease, value=b"first").leader
    observers = [member.Observe(name=name) for _ in range(20)]
    seen = list(map(next, observers))
    with side.cpu(member):
        for n in range(100):
            member.Proclaim(leader=leader, value=b"%d" % n)
            seen += [member.Leader(name=name), *map(next, observers)]
    for observer in observers:
        observer.cancel()
    member.Resign(leader=leader)
    return digest([response.kv.value for response in seen])
