"""The authorization gate, and what is kept out of the log so that members cannot diverge."""

import asyncio
from contextlib import suppress
from random import Random

import pytest

from kvorum.auth import AuthInfo
from kvorum.embed import Config
from kvorum.errors import (
    AuthOldRevisionError,
    InvalidAuthMgmtError,
    InvalidSortOptionError,
    KeyNotFoundError,
    MemberBadUrlsError,
    PermissionDeniedError,
    StatusError,
    UserEmptyError,
    WireError,
)
from kvorum.logs.logger import NO_LOG
from kvorum.proto import entries
from kvorum.proto import raft_auth_pb2 as auth
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.versions import Version
from kvorum.rpc.app import client_services
from kvorum.server.api import rbac_policy
from kvorum.server.api.cluster import PEER_URLS_MAX
from kvorum.server.apply.applier import AuthorizedApply
from kvorum.server.interfaces.clients import Caller
from tests.support.random_requests import METHODS, Requests
from tests.support.seeds import seeds
from tests.support.server.members import ask, put, running
from tests.support.waiting import async_wait_until

OPEN_TO_ALL = {"Authenticate", "Check", "List"}


def services(server):
    options = Config(emulated_version="3.7")
    return client_services(server.api, options, log=NO_LOG, callers=server.callers)


async def enable_auth(server):
    """With root, and `ann`, who may read and write what begins with `a`."""
    api = server.api
    permission = {"permType": "READWRITE", "key": b"a", "range_end": b"b"}
    await api.change_auth("auth_role_add", auth.AuthRoleAddRequest(name=b"ann"))
    grant = auth.AuthRoleGrantPermissionRequest(name=b"ann", perm=permission)
    await api.change_auth("auth_role_grant_permission", grant)
    for name in (b"root", b"ann"):
        await api.user_add(auth.AuthUserAddRequest(name=name, options={"no_password": True}))
        role = auth.AuthUserGrantRoleRequest(user=name, role=name)
        await api.change_auth("auth_user_grant_role", role)
    await api.change_auth("auth_enable", rpc.AuthEnableRequest())


def gated(server, user, path, name):
    api = server.callers.api(lambda: Caller(user))
    return api.access.guarded(path, getattr(api, name))


async def test_policy_lists_exactly_the_rpcs_that_are_served(server):
    app = services(server)
    assert {path.decode() for path in (*app.unary_methods, *app._streams)} == set(
        rbac_policy.POLICY
    )


async def test_rpc_missing_from_the_policy_is_denied_even_to_root(tmp_path, monkeypatch):
    monkeypatch.delitem(rbac_policy.POLICY, rbac_policy.RANGE)
    async with running(tmp_path) as server:
        await enable_auth(server)
        with pytest.raises(PermissionDeniedError):
            await ask(
                gated(server, b"root", rbac_policy.RANGE, "range"), rpc.RangeRequest(key=b"a")
            )


async def test_too_many_peer_urls_are_rejected_before_they_are_parsed(server):
    urls = ["http://127.0.0.1:1"] * (PEER_URLS_MAX + 1)
    with pytest.raises(MemberBadUrlsError):
        await server.api.member_add(urls, is_learner=True)
    with pytest.raises(MemberBadUrlsError):
        await server.api.member_update(1, urls)
    await enable_auth(server)
    add = gated(server, b"", "/etcdserverpb.Cluster/MemberAdd", "member_add")
    with pytest.raises(MemberBadUrlsError):
        await ask(add, rpc.MemberAddRequest(peerURLs=urls))


async def test_anonymous_call_of_any_rpc_fails_and_proposes_nothing(server):
    await enable_auth(server)
    app, last = services(server), server.state.applied.index
    for path, (kind, _, figures) in app.unary_methods.items():
        if path.decode().rpartition("/")[2] not in OPEN_TO_ALL:
            has_key = "key" in kind.DESCRIPTOR.fields_by_name
            request = kind(key=b"a") if has_key else kind()
            if kind is rpc.TxnRequest:
                request.success.add(request_put={"key": b"a"})
            with pytest.raises(WireError):
                await ask(app.method_of(figures.path, (), None), request)
    assert (server.state.applied.index, len(server.proposals.pending)) == (last, 0)


@pytest.mark.parametrize("version", ["3.5", "3.6"])
async def test_denied_request_reads_nothing_and_never_enters_the_log(tmp_path, version):
    """Even on a full member, where an admitted put would raise NOSPACE."""
    async with running(tmp_path, emulated_version=version) as server:
        await enable_auth(server)
        app, denied = services(server), 0
        server.state.quota._limit_bytes = 1
        for seed in seeds(1):
            requests = Requests(Random(seed))
            for _ in range(500):
                method, fields = requests.any()
                described = METHODS[method]
                if described.server_streaming:
                    continue
                path = f"/{described.containing_service.full_name}/{method}"
                request = app.unary_methods[path.encode()][0](**fields)
                before = server.state.applied.index, server.state.store.counters.ranges
                with pytest.raises(WireError) as raised:
                    await ask(app.method_of(path, (), None), request)
                denied += raised.value.message == UserEmptyError.text
                assert (
                    server.state.applied.index,
                    server.state.store.counters.ranges,
                ) == before
        assert denied > 300
        assert not server.state.alarms.active()


def lag(server, monkeypatch):
    """Make reads wait for the next entry, as on a follower that is one entry behind."""
    index = server.state.applied.index + 1
    monkeypatch.setattr(server.node, "read_index_nowait", lambda: index)


@pytest.mark.pure
async def test_lagging_member_catches_up_before_it_denies(server, monkeypatch):
    await enable_auth(server)
    lag(server, monkeypatch)
    write = gated(server, b"ann", "/etcdserverpb.KV/Put", "put")
    waiting = asyncio.ensure_future(ask(write, rpc.PutRequest(key=b"z")))
    await async_wait_until(lambda: server.reads._behind)
    grant = auth.AuthRoleGrantPermissionRequest(name=b"ann", perm={"permType": 1, "key": b"z"})
    await server.state.propose(entries.tag_of("auth_role_grant_permission"), grant)
    assert rpc.PutResponse.FromString(await waiting).header.revision == 2


@pytest.mark.pure
async def test_waiting_read_is_denied_when_its_permission_ends(server, monkeypatch):
    await enable_auth(server)
    lag(server, monkeypatch)
    waiting = gated(server, b"ann", rbac_policy.RANGE, "range")(rpc.RangeRequest(key=b"a"))
    deletion = auth.AuthRoleDeleteRequest(role=b"ann")
    await server.state.propose(entries.tag_of("auth_role_delete"), deletion)
    with pytest.raises(PermissionDeniedError):
        await waiting


@pytest.mark.pure
async def test_waiting_read_is_denied_when_authentication_is_enabled(server, monkeypatch):
    await enable_auth(server)
    await server.state.propose(entries.tag_of("auth_disable"), rpc.AuthDisableRequest())
    lag(server, monkeypatch)
    waiting = server.api.range(rpc.RangeRequest(key=b"s"))
    await server.api.change_auth("auth_enable", rpc.AuthEnableRequest())
    with pytest.raises(UserEmptyError):
        await waiting


async def test_empty_txn_with_a_stale_token_is_denied(server):
    await enable_auth(server)
    api = server.callers.api(lambda: Caller(b"ann", server.state.auth.revision - 1))
    with pytest.raises(AuthOldRevisionError):
        api.access.check(rbac_policy.TXN, rpc.TxnRequest())


@pytest.mark.parametrize("emulated", ["3.5", "3.6"])
@pytest.mark.parametrize("cluster", [Version(3, 5), Version(3, 6)])
async def test_apply_follows_the_cluster_version_and_not_the_flag(tmp_path, emulated, cluster):
    nested = rpc.TxnRequest(
        success=[{"request_txn": {"success": [{"request_put": {"key": b"z"}}]}}]
    )
    empty = auth.AuthRoleGrantPermissionRequest(name=b"ann", perm={"key": b"b", "range_end": b"a"})

    def is_applied(method, request):
        try:
            method(request)
        except WireError:
            return False
        return True

    async with running(tmp_path, emulated_version=emulated) as server:
        state = server.state
        await enable_auth(server)
        state.cluster.set_version(cluster)
        as_ann = AuthorizedApply(
            state.authorizer, AuthInfo(b"ann", state.auth.revision), state.applier.txn
        )
        assert not is_applied(as_ann, nested)
        state.alarms.activate((1, rpc.NOSPACE))
        assert is_applied(state.applier.txn, nested) == (cluster == Version(3, 5))
        grant = state.applier.own_method(entries.tag_of("auth_role_grant_permission"))
        assert not is_applied(grant, empty)


@pytest.mark.parametrize("cluster", [Version(3, 3), Version(3, 4)])
async def test_long_password_from_a_stock_member_is_rejected_from_34_on(tmp_path, cluster):
    async with running(tmp_path, bcrypt_cost=4) as server:
        server.state.cluster.set_version(cluster)
        add = server.state.applier.own_method(entries.tag_of("auth_user_add"))
        with suppress(WireError):
            add(auth.AuthUserAddRequest(name=b"ann", password=b"x" * 73))
        assert (b"ann" in server.state.auth.user_names()) == (cluster == Version(3, 3))


DELETE_ONWARDS = {"request_delete_range": {"key": b"a", "range_end": b"\0"}}
KEEP_VALUE = {"request_put": {"key": b"k", "ignore_value": True}}
BAD_SORT = {"request_range": {"key": b"k", "sort_target": 9, "sort_order": 1}}


@pytest.mark.parametrize(
    ("operations", "error"),
    [
        ([DELETE_ONWARDS, KEEP_VALUE], KeyNotFoundError),
        ([{"request_txn": {"success": [DELETE_ONWARDS]}}, KEEP_VALUE], KeyNotFoundError),
        ([DELETE_ONWARDS, {"request_txn": {"success": [KEEP_VALUE]}}], KeyNotFoundError),
        ([{"request_txn": {"success": [BAD_SORT]}}], InvalidSortOptionError),
    ],
)
async def test_txn_that_panics_stock_never_enters_the_log(tmp_path, operations, error):
    async with running(tmp_path, emulated_version="3.5") as server:
        await put(server, b"k")
        last = server.state.applied.index
        with pytest.raises(error):
            await ask(server.api.txn, rpc.TxnRequest(success=operations))
        assert server.state.applied.index == last
        await ask(server.api.txn, rpc.TxnRequest(success=[KEEP_VALUE, DELETE_ONWARDS]))


async def test_empty_permission_range_never_enters_the_log(tmp_path):
    async with running(tmp_path, emulated_version="3.5") as server:
        request = auth.AuthRoleGrantPermissionRequest(perm={"key": b"b", "range_end": b"a"})
        with pytest.raises(InvalidAuthMgmtError):
            server.api.change_auth("auth_role_grant_permission", request)


async def test_unknown_alarm_action_and_type_have_no_effect(server):
    state, unknown = server.state, rpc.AlarmRequest(action=7, memberID=1, alarm=rpc.NOSPACE)
    with pytest.raises(StatusError, match="unknown alarm action"):
        await ask(server.api.alarm, unknown)
    # What follows comes through the log, from a stock member.
    state.applier.alarm(rpc.AlarmRequest(action="ACTIVATE", memberID=1, alarm=9))
    await put(server, b"k")
    state.applier.alarm(rpc.AlarmRequest(action="ACTIVATE", memberID=1, alarm=rpc.NOSPACE))
    state.applier.alarm(unknown)
    assert server.api.active_alarms() == ["NOSPACE", "9"]
    assert server.api.metrics()


@pytest.mark.parametrize(
    ("user", "last_key", "error"),
    [(b"", b"a", UserEmptyError), (b"ann", b"z", PermissionDeniedError), (b"ann", b"a", None)],
)
async def test_large_nested_txn_is_authorized_in_steps(user, last_key, error, server):
    def nested(number):
        gets = [{"request_range": {"key": b"a%d" % one}} for one in range(60)]
        return {"request_txn": {"success": gets, "failure": gets}}

    request = rpc.TxnRequest(success=[nested(number) for number in range(60)])
    request.success[-1].request_txn.failure.add(request_put={"key": last_key})
    await enable_auth(server)
    access = server.callers.api(lambda: Caller(user)).access
    assert not access.admits(rbac_policy.TXN, request)
    task, turns = asyncio.ensure_future(access.admit(rbac_policy.TXN, request)), 0
    while not task.done():
        turns += 1
        await asyncio.sleep(0)
    assert type(task.exception()) is (error or type(None))
    assert turns > 3 or not user
