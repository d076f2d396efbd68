"""Starts of members, until they are healthy."""

import time
from contextlib import ExitStack, suppress
from functools import partial

from tests.support.servers import http_request
from tests.support.waiting import wait_until

from bench.survey.cell import cell
from bench.survey.data import key, restored, text
from bench.survey.side import cpu_s


def answers_peers(server):
    with suppress(OSError):
        return http_request(f"{server.host}:{server.peer_port}", "/version").status == 200


@cell("start/first-election", "3 new members", kind="wall", rounds=9)
def first_election(side):
    with ExitStack() as stack:
        members = list(map(stack.enter_context, side.new_cluster(3)))
        started_s = time.monotonic()
        for member in members:
            member.server.start()
            if side.is_stock:  # if they start together, they often wait 2 s for each other
                wait_until(partial(answers_peers, member.server), interval_s=0.01)
        for member in members:
            member.wait_ready()
        side.cost_s += time.monotonic() - started_s
        return len(members[0].MemberList().members)


@cell("start/empty", "a new member")
def empty(side):
    with side.member() as member:
        side.cost_s += cpu_s(member.pid)
        return member.revision()


@cell("start/restart-100k", "a restart with 100,000 keys", rounds=1)
def restart(side):
    with restored(side).start() as member:
        member.server.terminate()
        side.cost_s += cpu_s(member.start().pid)
        return member.HashKV().hash


@cell("start/after-kill", "after SIGKILL, with 2,000 leases and 4,000 puts in the WAL", rounds=1)
def after_kill(side):
    with side.member() as member:
        member.many("LeaseGrant", ({"ID": n + 1, "TTL": 3600} for n in range(2000)))
        puts = ({"key": key(n), "value": text(n), "lease": n % 2000 + 1} for n in range(4000))
        member.many("Put", puts)
        member.server.kill9()
        side.cost_s += cpu_s(member.start().pid)
        return member.count(b"/app/"), len(member.LeaseLeases().leases)
