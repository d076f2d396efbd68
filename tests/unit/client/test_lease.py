"""Leases: the keep-alive loop, against a member that a test directs."""

import asyncio
import random
import sys
import time
from collections.abc import AsyncIterator
from functools import partial
from operator import le
from typing import Any

import pytest

from kvorum.client import Client, ClientClosedError, ClientOptions, DeadlineExceededError, keepalive
from kvorum.client.calls.methods import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE
from kvorum.client.calls.stream import Stream
from kvorum.client.keepalive import UNREAD_RESPONSES_MAX
from kvorum.errors import (
    Code,
    LeaseNotFoundError,
    NoLeaderError,
    PermissionDeniedError,
    StatusError,
)
from kvorum.proto.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeResponse,
)
from tests.support.client.fakes import FakeMember, Proxy, client_of, fail, failing_stream, serving
from tests.support.seeds import seeds
from tests.support.waiting import async_wait_until
from tests.unit.client.conftest import Clock

NO_PINGS = ClientOptions(keepalive_time_s=1e6)
QUICK = ClientOptions(dial_timeout_s=0.1)


class LeasingMember(FakeMember):
    """Answers keep-alives with the TTL in `ttls` (0: there is no such lease)."""

    def __init__(self, **ttls: int) -> None:
        super().__init__()
        self.ttls = {int(name.removeprefix("l")): ttl for name, ttl in ttls.items()}
        self.asked: list[tuple[int, float]] = []
        self.silent = False
        self.streams[LEASE_KEEP_ALIVE.path] = self.keep_alive
        self.unary[LEASE_GRANT.path] = self.grant

    async def grant(self, request: LeaseGrantRequest, context: object) -> LeaseGrantResponse:
        self.ttls[request.ID] = request.TTL
        return LeaseGrantResponse(ID=request.ID, TTL=request.TTL)

    async def keep_alive(
        self, requests: AsyncIterator[LeaseKeepAliveRequest], context: object
    ) -> AsyncIterator[LeaseKeepAliveResponse]:
        async for request in requests:
            self.asked.append((request.ID, time.monotonic()))
            if not self.silent:
                yield LeaseKeepAliveResponse(ID=request.ID, TTL=self.ttls.get(request.ID, 0))

    def times(self, lease_id: int) -> list[float]:
        return [moment for asked, moment in self.asked if asked == lease_id]


async def test_keep_alive_renews_after_a_third_of_ttl(clock: Clock) -> None:
    member = LeasingMember(l1=3000)
    async with client_of(member, options=NO_PINGS) as client:
        kept = client.leases.keep_alive(1)
        for count in (1, 2, 3):
            await anext(kept)
            clock.advance(900)
            await client.leases.grant(60, lease_id=2)  # a renewal would have overtaken it
            assert len(member.asked) == count
            clock.advance(100)
        await anext(kept)


async def test_keep_alives_share_one_stream_and_count_from_the_request() -> None:
    member = LeasingMember(l1=60, l2=60, l3=60)
    async with client_of(member) as client:
        kept = [client.leases.keep_alive(number) for number in (1, 2, 3)]
        for one in kept:
            assert (await anext(one)).TTL == 60
        assert member.calls == [LEASE_KEEP_ALIVE.path]
        assert kept[0].ends_s <= member.times(1)[0] + 60


async def test_keep_alive_of_unknown_lease_ends() -> None:
    member = LeasingMember(l2=60)
    async with client_of(member) as client:
        lost, kept = client.leases.keep_alive(1), client.leases.keep_alive(2)
        with pytest.raises(LeaseNotFoundError):
            await anext(lost)
        assert isinstance(await lost.wait_done(), LeaseNotFoundError)
        assert (await anext(kept)).ID == 2


async def test_keep_alive_without_responses_ends_at_ttl(clock: Clock) -> None:
    member = LeasingMember(l1=3000)
    async with client_of(member, options=NO_PINGS) as client:
        kept = client.leases.keep_alive(1)
        await anext(kept)
        member.silent = True
        ended = asyncio.create_task(kept.wait_done())
        clock.advance(2900)
        await async_wait_until(lambda: len(member.asked) == 2)
        assert not ended.done()
        clock.advance(100)
        assert isinstance(await ended, LeaseNotFoundError)


async def test_late_responses_of_only_member_count_after_new_stream(clock: Clock) -> None:
    member = LeasingMember(l7=3000)

    async def answer_on_the_previous_stream(
        requests: AsyncIterator[LeaseKeepAliveRequest], _: object
    ) -> AsyncIterator[LeaseKeepAliveResponse]:
        async for request in requests:
            member.asked.append((request.ID, 0.0))
            if (count := len(member.asked)) > 1:
                await async_wait_until(lambda count=count: len(member.asked) > count)
            yield LeaseKeepAliveResponse(ID=request.ID, TTL=3000)

    member.streams[LEASE_KEEP_ALIVE.path] = answer_on_the_previous_stream
    async with client_of(member, options=NO_PINGS) as client:
        keep_alive = client.leases.keep_alive(7)
        await anext(keep_alive)
        clock.advance(1000)
        for _ in range(2):
            await async_wait_until(lambda: keep_alive.unanswered)
            clock.advance(1000)
            assert (await anext(keep_alive)).TTL == 3000


async def test_keep_alive_without_member_times_out() -> None:
    async with Client(["127.0.0.1:1"], options=QUICK) as client:
        with pytest.raises(LeaseNotFoundError):
            await anext(client.leases.keep_alive(1))


async def test_broken_stream_is_reopened_and_all_leases_renewed() -> None:
    member = LeasingMember(l1=60, l2=60)
    async with (
        serving(member),
        Proxy(member.endpoint) as proxy,
        Client([proxy.endpoint]) as client,
    ):
        kept = [client.leases.keep_alive(number) for number in (1, 2)]
        for one in kept:
            await anext(one)
        proxy.cut()
        for one in kept:
            await anext(one)
        assert len(member.calls) == 2


async def test_cancelled_keep_alive_stops_renewing(clock: Clock) -> None:
    member = LeasingMember(l1=3000, l2=3000)
    async with client_of(member, options=NO_PINGS) as client:
        async with client.leases.keep_alive(1) as one:
            await anext(one)
        with pytest.raises(ClientClosedError):
            await anext(one)
        asked_count = len(member.times(1))
        async with client.leases.keep_alive(2) as other:
            for _ in range(3):
                await anext(other)
                clock.advance(1000)
        assert len(member.times(1)) == asked_count


async def test_unread_responses_are_bounded() -> None:
    member = LeasingMember(l1=60)
    async with client_of(member) as client:
        kept = client.leases.keep_alive(1)
        for _ in range(100):
            kept.on_response(LeaseKeepAliveResponse(ID=1, TTL=60))
        kept.cancel()
        assert len([await anext(kept) for _ in range(UNREAD_RESPONSES_MAX)]) == 16
        with pytest.raises(ClientClosedError):
            await anext(kept)


async def test_keep_alive_once_sends_one_request() -> None:
    member = LeasingMember(l1=60)
    async with client_of(member) as client:
        assert (await client.leases.keep_alive_once(1)).TTL == 60
        with pytest.raises(LeaseNotFoundError):
            await client.leases.keep_alive_once(2)
        assert [lease_id for lease_id, _ in member.asked] == [1, 2]


async def test_keep_alive_once_times_out() -> None:
    member = LeasingMember(l1=60)
    member.silent = True
    async with client_of(member, options=QUICK) as client:
        with pytest.raises(DeadlineExceededError):
            await client.leases.keep_alive_once(1, timeout_s=0.1)


async def test_keep_alive_once_fails_over_from_silent_member(clock: Clock) -> None:
    silent, member = LeasingMember(l1=60), LeasingMember(l1=60)
    silent.silent = True
    options = ClientOptions(read_attempt_s=100)
    async with client_of(silent, member, options=options) as client:
        renewal = asyncio.create_task(client.leases.keep_alive_once(1, timeout_s=3600))
        await async_wait_until(lambda: silent.asked)
        clock.advance(100)
        assert (await renewal).TTL == 60
        assert len(silent.asked) == 1


@pytest.mark.parametrize("timeout_s", [None, 20.0])
async def test_keep_alive_once_raises_no_leader_unless_another_member_has_one(
    timeout_s: float | None,
) -> None:
    """Also without a deadline; but there may be another one that has."""
    member = LeasingMember(l1=60)
    leaderless = FakeMember()
    leaderless.streams[LEASE_KEEP_ALIVE.path] = failing_stream(NoLeaderError())
    async with serving(leaderless), serving(member), asyncio.timeout(60):
        async with Client([leaderless.endpoint]) as client:
            with pytest.raises(NoLeaderError):
                await client.leases.keep_alive_once(1, timeout_s=timeout_s)
        assert leaderless.calls == [LEASE_KEEP_ALIVE.path]
        async with Client([leaderless.endpoint, member.endpoint]) as client:
            assert (await client.leases.keep_alive_once(1, timeout_s=timeout_s)).TTL == 60


async def test_unimplemented_lease_service_ends_keep_alives_at_their_deadline(clock: Clock) -> None:
    member = FakeMember()
    async with client_of(member, options=NO_PINGS) as client:
        kept = client.leases.keep_alive(1)
        await async_wait_until(lambda: len(member.calls) > 2 and kept.last_error)
        await async_wait_until(lambda: clock.advance(0.2) or kept.is_done)
        with pytest.raises(StatusError) as caught:
            await anext(kept)
        assert caught.value.status is Code.UNIMPLEMENTED


async def test_rejected_leases_do_not_hold_up_the_others(clock: Clock) -> None:
    for seed in seeds(3):
        rng = random.Random(seed)
        rejected = set(rng.sample(range(1, 9), 4))
        error = rng.choice([PermissionDeniedError(), StatusError(Code.UNKNOWN, "any")])

        async def keep_alive(
            requests: AsyncIterator[Any], context: Any, rejected: Any = rejected, error: Any = error
        ) -> AsyncIterator[LeaseKeepAliveResponse]:
            async for request in requests:
                if request.ID in rejected:
                    await fail(context, error)
                yield LeaseKeepAliveResponse(ID=request.ID, TTL=3000)

        member = LeasingMember()
        member.streams[LEASE_KEEP_ALIVE.path] = keep_alive
        async with client_of(member, options=NO_PINGS) as client:
            for number in range(1, 9):
                await client.leases.grant(3000, lease_id=number)
            kept = {number: client.leases.keep_alive(number) for number in range(1, 9)}
            for round_ in range(3):
                for one in (kept[number] for number in kept.keys() - rejected):
                    await async_wait_until(
                        lambda one=one: one._renewed_s > clock() - 500 or one.is_done
                    )
                assert not [one for one in kept.values() if one.is_done]
                apart = client.leases._renewers.get()._rejected.keys()
                await async_wait_until(partial(le, rejected, apart))
                if round_ == 0:
                    rejected.pop()  # it is accepted again
                clock.advance(1000)
            for number in rejected:
                await async_wait_until(lambda one=kept[number]: one.is_done)
                assert (await kept[number].wait_done()).message == error.message
            assert all(kept[number].is_alive for number in kept.keys() - rejected)


async def test_revocation_reaches_the_last_of_five_members(clock: Clock) -> None:
    async def revoke(*_: object) -> LeaseRevokeResponse:
        if sum(len(member.calls) for member in members) < len(members):
            clock.advance(101)
            await asyncio.Event().wait()
        return LeaseRevokeResponse()

    members = [FakeMember() for _ in range(5)]
    options = ClientOptions(read_attempt_s=200, dial_timeout_s=1000)
    for member in members:
        member.unary[LEASE_REVOKE.path] = revoke
    async with client_of(*members, options=options) as client:
        await client.leases.revoke(1, timeout_s=500)
    assert [len(member.calls) for member in members] == [1] * 5


async def test_granted_lease_waits_its_whole_ttl_for_the_first_response() -> None:
    member = LeasingMember()
    member.silent = True
    async with client_of(member, options=QUICK) as client:
        await client.leases.grant(60, lease_id=1)
        granted, unknown = client.leases.keep_alive(1), client.leases.keep_alive(2)
        over = asyncio.ensure_future(granted.wait_done())
        await unknown.wait_done()
        assert not over.done()
        granted.cancel()
        await over


async def test_blocked_loop_does_not_expire_first_response_wait(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    member = LeasingMember(l1=60)
    async with client_of(member) as client:
        kept = client.leases.keep_alive(1)
        monkeypatch.setattr(keepalive, "monotonic", lambda: time.monotonic() + 10)
        assert (await anext(kept)).TTL == 60


async def test_cancel_during_renewal_round_spares_other_leases() -> None:
    member = LeasingMember(**{f"l{number}": 60 for number in range(1, 21)})
    async with client_of(member) as client, asyncio.timeout(60):
        kept = [client.leases.keep_alive(number) for number in range(1, 21)]
        while not kept[0].unanswered:  # noqa: ASYNC110 - the moment lasts one turn of the loop
            await asyncio.sleep(0)
        kept.pop(10).cancel()
        for keep_alive in kept:
            assert (await anext(keep_alive)).TTL == 60


@pytest.mark.parametrize("method", ["send", "receive"])
@pytest.mark.parametrize("owner", ["lease", "watch"])
async def test_crashed_background_task_fails_its_owners(
    owner: str, method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def crash(*_: object) -> None:
        raise ZeroDivisionError

    member = LeasingMember(l1=60)
    member.silent = True
    member.streams["/etcdserverpb.Watch/Watch"] = never_answer
    monkeypatch.setattr(Stream, method, crash)
    async with client_of(member) as client, asyncio.timeout(60):
        responses = client.leases.keep_alive(1) if owner == "lease" else client.watch(b"k")
        with pytest.raises(StatusError) as caught:
            await anext(responses)
        assert isinstance(caught.value.__cause__, ZeroDivisionError)


async def never_answer(requests: AsyncIterator[Any], context: object) -> AsyncIterator[Any]:
    await asyncio.Event().wait()
    yield None


async def test_renewal_work_is_independent_of_lease_count() -> None:
    async def count_lines(lease_id: int) -> int:
        lines = 0

        def trace(frame: Any, event: str, _: object) -> Any:
            nonlocal lines
            if frame.f_code.co_filename != keepalive.__file__:
                return None
            lines += 1
            return trace

        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            await anext(client.leases.keep_alive(lease_id))
        finally:
            sys.settrace(previous)
        return lines

    member = LeasingMember(**{f"l{number}": 3600 for number in range(1, 304)})
    async with client_of(member) as client:
        await anext(client.leases.keep_alive(301))
        alone = await count_lines(302)
        for number in range(1, 301):
            await anext(client.leases.keep_alive(number))
        assert await count_lines(303) < 2 * alone


async def test_lease_outlasts_the_stall_of_all_members_but_one(clock: Clock) -> None:
    for seed in seeds(3):
        rng = random.Random(seed)
        members = [LeasingMember(l1=3000) for _ in range(rng.choice((3, 5)))]

        def asked_count(members: Any = members) -> int:
            return sum(len(member.asked) for member in members)

        async with client_of(*members, options=NO_PINGS) as client:
            endpoints = [member.endpoint for member in members]
            kept = client.leases.keep_alive(1)
            await anext(kept)
            first = endpoints.index(client.transport.ring.current.text)
            for member in members:
                member.silent = member is not members[first - 1]
            for count in range(2, len(members) + 2):
                clock.advance(kept.next_s - clock() + 1)
                await async_wait_until(
                    lambda n=count, kept=kept: kept.is_done or asked_count() >= n
                )
            assert (await anext(kept)).TTL == 3000
