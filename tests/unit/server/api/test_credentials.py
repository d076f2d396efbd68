"""A token that ends while its request waits authorizes nothing, compared with a model."""

import asyncio
import contextlib
import inspect
import itertools
from collections import Counter
from operator import attrgetter
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from kvorum.errors import (
    InvalidAuthTokenError,
    NotLeaderError,
    PermissionDeniedError,
    UserEmptyError,
    WireError,
)
from kvorum.proto import entries
from kvorum.proto import raft_auth_pb2 as auth
from kvorum.proto import rpc_pb2 as rpc
from kvorum.rpc.grpc import auth as grpc_auth
from kvorum.server.concurrency.queue import Queues
from kvorum.server.interfaces.clients import LeaseTtl
from kvorum.server.scheduling.long_reads import await_response
from tests.support.rows import apply_range
from tests.support.seeds import seeds
from tests.support.server.members import DEADLINE_S, running
from tests.support.waiting import async_wait_until
from tests.unit.server.api.test_authorization import enable_auth, services

pytestmark = [pytest.mark.pure, pytest.mark.usefixtures("forked_workers")]

USERS = (b"bob", b"eve")
LAG_ENTRIES = 12
TTL_S = 300
KV, LEASE, AUTH = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Auth/"
LOCK, ELECTION = "/v3lockpb.Lock/Lock", "/v3electionpb.Election/"
MANY_KEYS = {"key": b"k", "range_end": b"l"}
GETS = [{"request_range": {"key": b"a%d" % number}} for number in range(60)]
NESTED = [{"request_txn": {"success": GETS, "failure": GETS}}] * 30

CALLS = {
    "range": (KV + "Range", {"key": b"a"}),
    "read-only txn": (KV + "Txn", {"success": GETS[:1]}),
    "long range": (KV + "Range", MANY_KEYS),
    "queued range": (KV + "Range", {**MANY_KEYS, "serializable": True}),
    "long txn": (KV + "Txn", {"success": [*NESTED, {"request_put": {"key": b"w"}}]}),
    "range stream": (KV + "RangeStream", {"key": b"a"}),
    "member list": ("/etcdserverpb.Cluster/MemberList", {"linearizable": True}),
    "alarm list": ("/etcdserverpb.Maintenance/Alarm", {}),
    "time to live": (LEASE + "LeaseTimeToLive", {"ID": 1}),
    "user list": (AUTH + "UserList", {}),
    "user get": (AUTH + "UserGet", {"name": b"root"}),
    "leader": (ELECTION + "Leader", {"name": b"elected"}),
    "observe": (ELECTION + "Observe", {"name": b"elected"}),
    "lock": (LOCK, {"name": b"held"}),
    "campaign": (ELECTION + "Campaign", {"name": b"held"}),
    "role grant": (AUTH + "UserGrantRole", {"user": b"root", "role": b"root"}),
}
"""Requests that wait while `Member.stalled`."""


class FirstResponse:
    """The client of a streaming call."""

    metadata = None

    def __init__(self):
        self.future = asyncio.get_running_loop().create_future()

    def start(self):
        pass

    def send(self, frames):
        self.future.set_result(frames)

    def finish(self, error=None):
        if not self.future.done():
            self.future.set_exception(error)

    def has_room(self, size_bytes):
        return False

    def on_writable(self, callback):
        pass


class Member:
    """A member whose two users have the root role, and whose token clock the test moves."""

    def __init__(self, server, monkeypatch):
        self.server, self.monkeypatch = server, monkeypatch
        self.app = services(server)
        self.credentials = server.callers._parts.credentials
        self.skipped_s = 0
        simple, signed = server.state.tokens, self.credentials.jwt_tokens
        monotonic_s = simple._clock
        simple._clock = lambda: monotonic_s() + self.skipped_s
        if signed is not None:
            unix_ms = signed._unix_ms
            signed._unix_ms = lambda: unix_ms() + 1000 * self.skipped_s

    async def change(self, field, request):
        """Commit an entry as root, without the gate."""
        state = self.server.state
        method = getattr(state.applier, field, None) or state.applier.own_method(
            entries.tag_of(field)
        )
        header = entries.auth_header(b"root", state.auth.revision)
        raw = request.SerializeToString()
        await self.server.proposals.propose_canonical(
            entries.tag_of(field), raw, method, request, header
        ).future()

    async def put(self, key, **fields):
        await self.change("put", rpc.PutRequest(key=key, **fields))

    async def add_many_keys(self):
        """Make a read of `MANY_KEYS` a long one."""
        for batch in range(45):
            puts = [{"request_put": {"key": b"k%d-%d" % (batch, n)}} for n in range(100)]
            await self.change("txn", rpc.TxnRequest(success=puts))

    async def add_user(self, name):
        request = auth.AuthUserAddRequest(name=name, options={"no_password": True})
        await self.change("auth_user_add", request)
        role = auth.AuthUserGrantRoleRequest(user=name, role=b"root")
        await self.change("auth_user_grant_role", role)

    async def log_in(self, user):
        response = await self.credentials.log_in(user, self.server.state.auth.revision)
        return rpc.AuthenticateResponse.FromString(response).token.encode()

    async def call(self, token, path, fields, *, is_gateway=False):
        headers = [(b"token", token)] if token else []
        if streaming := self.app.streaming(path, headers):
            client = FirstResponse()
            handler = streaming[1](client)
            try:
                handler.message(streaming[0](**fields))
                return await client.future
            finally:
                handler.closed()
        kind, method, _ = self.app.unary_methods[path.encode()]
        if is_gateway:
            method = self.app.unary(path, headers)[1]
        elif self.server.state.auth.enabled:
            method = self.app.method_of(path, headers, None)
        request = kind(**fields)
        response = method(request, request.SerializeToString())
        if is_gateway:
            return await response if inspect.isawaitable(response) else response
        return await await_response(response)

    async def error_of(self, token, name, *, is_gateway=False):
        """Return the text of a call's error, or None if it succeeds."""
        try:
            await self.call(token, *CALLS[name], is_gateway=is_gateway)
        except WireError as error:
            return error.message
        return None

    def lock_keys(self):
        held = rpc.RangeRequest(key=b"held/", range_end=b"held0")
        response = apply_range(self.server.state.store, held, b"")
        return [kv.key for kv in rpc.RangeResponse.FromString(bytes(response)).kvs]

    @contextlib.asynccontextmanager
    async def stalled(self):
        """Make reads lag, and hold the long reads, the txn checker and the lock `held`."""
        server, scheduler = self.server, self.server.reads.long
        await self.put(b"held/holder")
        index, resumed = server.state.applied.index + LAG_ENTRIES, asyncio.Event()
        time_to_live = server.maintenance.leases.time_to_live

        async def slow_time_to_live(*arguments, **options):
            await resumed.wait()
            return await time_to_live(*arguments, **options)

        with self.monkeypatch.context() as patch:
            patch.setattr(server.node, "read_index_nowait", lambda: index)
            patch.setattr(scheduler, "_has_room", lambda *_: False)
            patch.setattr(server.maintenance.leases, "time_to_live", slow_time_to_live)
            async with server.callers._parts.txn_checker._thread.acquire(self):
                yield
                assert server.state.applied.index < index
                while server.state.applied.index < index:
                    await self.put(b"a")
        resumed.set()
        scheduler._wake()
        await self.change("delete_range", rpc.DeleteRangeRequest(key=b"held/holder"))

    async def start(self, calls):
        """Start calls, and return their tasks once all of them wait."""
        tasks = [
            asyncio.ensure_future(self.error_of(token, name, is_gateway=is_gateway))
            for token, name, is_gateway in calls
        ]
        waiters = sum(name in {"lock", "campaign"} for _, name, _ in calls)
        with patch.object(Queues, "wait", autospec=True, side_effect=Queues.wait) as wait:
            await asyncio.sleep(0)
            # A waiter joins its queue a few loop iterations after its key was applied.
            await async_wait_until(lambda: wait.call_count >= waiters)
        assert len(self.lock_keys()) == 1 + waiters
        assert not any(task.done() for task in tasks)
        return tasks

    async def finish(self, tasks):
        errors = await asyncio.wait_for(asyncio.gather(*tasks), DEADLINE_S)
        held = rpc.DeleteRangeRequest(key=b"held/", range_end=b"held0")
        await self.change("delete_range", held)
        return errors


@contextlib.asynccontextmanager
async def member_with(folder, monkeypatch, tokens="simple"):
    if tokens == "jwt":
        (folder / "secret").write_bytes(b"s" * 32)
        tokens = f"jwt,sign-method=HS256,priv-key={folder / 'secret'},ttl={TTL_S}s"
    options = {"auth_token": tokens, "auth_token_ttl": TTL_S, "emulated_version": "3.7"}
    async with running(folder / "data", **options) as server:
        member = Member(server, monkeypatch)
        await member.change("lease_grant", rpc.LeaseGrantRequest(ID=1, TTL=3600))
        await member.put(b"elected/1")
        for user in USERS:
            await member.add_user(user)
        await enable_auth(server)
        yield member


async def happen(member, event, user):
    """Apply an event. Returns the users whose tokens it ends."""
    if event == "password change":
        request = auth.AuthUserChangePasswordRequest(name=user)
        await member.change("auth_user_change_password", request)
        return {user}
    if event == "deleted and added":
        await member.change("auth_user_delete", auth.AuthUserDeleteRequest(name=user))
        await member.add_user(user)
        return {user}
    if event == "disabled and enabled":
        await member.change("auth_disable", rpc.AuthDisableRequest())
        await member.change("auth_enable", rpc.AuthEnableRequest())
    elif event == "expiry":
        member.skipped_s += TTL_S + 1
    else:
        return set()
    return set(USERS)


EVENTS = ("password change", "deleted and added", "disabled and enabled", "expiry", "nothing")


@pytest.fixture
async def member(tmp_path, monkeypatch):
    async with member_with(tmp_path, monkeypatch) as member:
        yield member


@pytest.mark.extended
@pytest.mark.parametrize("tokens", ["simple", "jwt"])
async def test_waiting_calls_succeed_exactly_if_their_token_is_still_valid(
    tmp_path, monkeypatch, tokens
):
    denied = Counter()
    async with member_with(tmp_path, monkeypatch, tokens) as member:
        await member.add_many_keys()
        for seed in seeds(40):
            random = Random(seed)
            token_of = {user: await member.log_in(user) for user in USERS}
            names = random.sample(sorted(CALLS), 8)
            if "lock" in names and "campaign" in names:
                names.remove(random.choice(("lock", "campaign")))
            # Both users send the same requests, which may share work. Only one can win a lock.
            plan = [
                (user, name)
                for name in names
                for user in random.sample(USERS, 1 if name in {"lock", "campaign"} else 2)
            ]
            event = random.choice(EVENTS)
            async with member.stalled():
                calls = [(token_of[user], name, random.random() < 0.5) for user, name in plan]
                tasks = await member.start(calls)
                ended = await happen(member, event, random.choice(USERS))
            for (user, name), error in zip(plan, await member.finish(tasks), strict=True):
                allowed = {InvalidAuthTokenError.text} if user in ended else {None}
                if event == "disabled and enabled":
                    allowed.add(UserEmptyError.text)  # which also makes a client log in
                elif tokens == "jwt" and ended and user not in ended:
                    allowed.add("etcdserver: revision of auth store is old")
                assert error in allowed, (event, user, name)
                denied[name] += user in ended
    assert all(denied[name] for name in CALLS)


async def test_waiting_calls_are_denied_once_authentication_is_enabled(member):
    names = [name for name in CALLS if name not in {"role grant", "campaign"}]
    await member.add_many_keys()
    await member.change("auth_disable", rpc.AuthDisableRequest())
    async with member.stalled():
        tasks = await member.start([(None, name, False) for name in names])
        await member.change("auth_enable", rpc.AuthEnableRequest())
    errors = dict(zip(names, await member.finish(tasks), strict=True))
    assert errors == dict.fromkeys(names, UserEmptyError.text)


async def test_equal_long_reads_are_authorized_separately(member):
    await member.add_many_keys()
    bob, eve = [await member.log_in(user) for user in USERS]
    async with member.stalled():
        tasks = await member.start([(token, "queued range", False) for token in (eve, bob, eve)])
        assert len(member.server.reads.long) == 1
        revoke = auth.AuthUserRevokeRoleRequest(name=b"eve", role=b"root")
        await member.change("auth_user_revoke_role", revoke)
    denied = PermissionDeniedError.text
    assert await member.finish(tasks) == [denied, None, denied]


@pytest.mark.parametrize(
    ("path", "fields", "owner", "wait"),
    [
        (AUTH + "UserAdd", {"name": b"new", "password": b"x"}, "credentials", "hash_password"),
        ("/etcdserverpb.Maintenance/Snapshot", {}, "snapshots", "open_for_client"),
        ("/etcdserverpb.Maintenance/Hash", {}, "maintenance.database_hash", "get"),
    ],
)
async def test_call_is_denied_if_its_token_ends_during_background_work(
    member, monkeypatch, path, fields, owner, wait
):
    part = attrgetter(owner)(member.server.callers._parts)
    work = getattr(part, wait)

    async def overtaken(*arguments):
        await happen(member, "password change", b"bob")
        return await work(*arguments)

    monkeypatch.setattr(part, wait, overtaken)
    with pytest.raises(WireError, match="invalid auth token"):
        await member.call(await member.log_in(b"bob"), path, fields)


async def test_queued_renewal_is_not_forwarded_after_its_token_ended(monkeypatch, member):
    callers, token = member.server.callers, await member.log_in(b"bob")
    monkeypatch.setattr(member.server.maintenance.leases, "renew", Mock(side_effect=NotLeaderError))
    renewal = callers.api(lambda: callers.caller(token, b"")).lease_renew(1)
    await happen(member, "password change", b"bob")
    with pytest.raises(InvalidAuthTokenError):
        await renewal


async def test_time_to_live_from_the_leader_is_authorized_after_catching_up(member):
    async def answer_as_leader(lease_id, *, with_keys):
        return LeaseTtl(TTL_S, TTL_S, [b"attached after the password change"])

    server, token = member.server, await member.log_in(b"bob")

    async def catch_up():
        await happen(member, "password change", b"bob")

    api = server.callers.api(lambda: server.callers.caller(token, b""))
    api._node = SimpleNamespace(is_leader=lambda: False, is_withdrawn=False)
    api._leader_forwarder = SimpleNamespace(lease_time_to_live=answer_as_leader)
    api._reads = SimpleNamespace(wait_linearizable=catch_up)
    with pytest.raises(InvalidAuthTokenError):
        await api.lease_time_to_live(1, with_keys=True)


async def test_denied_lock_waiter_keeps_its_position_as_in_stock(member):
    token, request = await member.log_in(b"bob"), {"name": b"held", "lease": 1}
    async with member.stalled():
        waiting = asyncio.ensure_future(member.call(token, LOCK, request))
        await async_wait_until(lambda: b"held/1" in member.lock_keys())
        await member.put(b"held/later")
        await happen(member, "expiry", b"bob")
    with pytest.raises(WireError, match="invalid auth token"):
        await waiting
    retry = member.call(await member.log_in(b"bob"), LOCK, request)
    assert b"held/1" in await asyncio.wait_for(retry, DEADLINE_S)


@pytest.mark.parametrize(("lease", "is_cancelled"), [(1, True), (0, True), (0, False)])
async def test_lock_key_that_nobody_can_use_is_deleted_after_the_token_ended(
    member, lease, is_cancelled
):
    token, request = await member.log_in(b"bob"), {"name": b"held", "lease": lease}
    async with member.stalled():
        waiting = asyncio.ensure_future(member.call(token, LOCK, request))
        await async_wait_until(lambda: len(member.lock_keys()) == 2)
        await happen(member, "password change", b"bob")
        if is_cancelled:
            waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    await async_wait_until(lambda: not member.lock_keys())


async def test_lock_waiters_with_different_tokens_share_one_watch(member):
    calls = [(await member.log_in(user), "lock", False) for user in USERS * 2]
    await member.put(b"held/holder")
    tasks = await member.start(calls)
    assert member.server.state.hub.statistics().watchers == 1
    for task in tasks:
        task.cancel()
    await async_wait_until(lambda: len(member.lock_keys()) == 1)


async def test_method_cache_is_bounded_and_holds_only_valid_tokens(tmp_path, monkeypatch):
    monkeypatch.setattr(grpc_auth, "METHODS_MAX", 3)
    async with member_with(tmp_path, monkeypatch) as member:
        cached, token = member.app._callers._methods, await member.log_in(b"bob")
        assert await member.error_of(b"forged", "range") == InvalidAuthTokenError.text
        assert await member.error_of(token + b"0" * 5000, "range") is None
        assert not cached
        for _ in range(5):
            assert await member.error_of(await member.log_in(b"bob"), "range") is None
        assert len(cached) == 3


async def test_method_cache_forgets_old_tokens(tmp_path, monkeypatch):
    monkeypatch.setattr(grpc_auth, "monotonic_s", itertools.count(step=3600).__next__)
    async with member_with(tmp_path, monkeypatch) as member:
        for _ in range(3):
            assert await member.error_of(await member.log_in(b"bob"), "range") is None
        assert len(member.app._callers._methods) == 1
