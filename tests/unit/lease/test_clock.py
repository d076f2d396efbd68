"""Leases do not expire by time in which the member could not read renewals."""

import time

from kvorum.lease.clock import STEP_S_MAX, LeaseClock
from kvorum.proto.rpc_pb2 import LeaseGrantRequest
from kvorum.server.apply import state
from tests.support.server.members import running


def test_lease_clock_counts_ordinary_steps_and_caps_a_stall():
    now = [100.0]
    clock = LeaseClock(lambda: now[0])
    for step_s, expected in ((0.5, 100.5), (STEP_S_MAX, 101.5), (30, 102.5), (0.25, 102.75)):
        now[0] += step_s
        assert clock() == expected


async def test_lease_survives_a_blocked_event_loop_longer_than_its_ttl(tmp_path, monkeypatch):
    stalled = [0.0]
    monkeypatch.setattr(state, "monotonic_s", lambda: time.monotonic() + stalled[0])
    async with running(tmp_path) as server:
        await server.api.lease_grant(LeaseGrantRequest(ID=7, TTL=10))
        stalled[0] = 15.0
        assert server.state.lessor.expired(1) == []
        assert server.api.lease_renew(7) == 10
