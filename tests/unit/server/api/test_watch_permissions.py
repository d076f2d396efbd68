"""The rounds that check open watches again. `tests/interop` covers the paths to clients."""

from unittest.mock import Mock

import pytest

from kvorum.logs.logger import NO_LOG
from kvorum.proto import raft_auth_pb2 as auth
from kvorum.proto import rpc_pb2 as rpc
from kvorum.server.api import watch_permissions
from kvorum.server.api.watch_permissions import WatchPermissions
from kvorum.server.interfaces.clients import Caller
from tests.support.server.members import running
from tests.support.waiting import async_wait_until
from tests.unit.server.api.test_authorization import enable_auth


class Sink:
    def __init__(self, api, keys):
        self.cancelled, self.error = [], None
        self.stream = api.new_watch_stream(self)
        for key in keys:
            self.stream.handle(rpc.WatchRequest(create_request={"key": key}))

    def send(self, message):
        if (response := rpc.WatchResponse.FromString(message)).canceled:
            self.cancelled.append(response.watch_id)
        return True

    def fail(self, error):
        self.error = error.message
        self.stream.close()

    send_parts = None  # there are no events


@pytest.fixture
async def server(tmp_path, monkeypatch):
    monkeypatch.setattr("kvorum.server.server.RECHECK_INTERVAL_S", 3600.0)
    monkeypatch.setattr(watch_permissions, "STEP_S", 3600.0)
    async with running(tmp_path) as server:
        await enable_auth(server)
        yield server


@pytest.fixture
def start_round(server):
    return WatchPermissions(server.state, lambda step: step(), NO_LOG).start_round


def as_root(server):
    return server.callers.api(lambda: Caller(b"root"))


def watch_as_ann(server, *keys):
    return Sink(server.callers.api(lambda: Caller(b"ann")), keys)


async def revoke(server):
    request = auth.AuthUserRevokeRoleRequest(name=b"ann", role=b"ann")
    await as_root(server).change_auth("auth_user_revoke_role", request)


async def test_watch_is_cancelled_only_if_two_rounds_in_a_row_deny_it(server, start_round):
    sink = watch_as_ann(server, b"a")
    await revoke(server)
    start_round()
    grant = auth.AuthUserGrantRoleRequest(user=b"ann", role=b"ann")
    await as_root(server).change_auth("auth_user_grant_role", grant)
    start_round()
    await revoke(server)
    start_round()
    assert not sink.cancelled
    start_round()
    assert sink.cancelled == [0]


async def set_password(server, text):
    request = auth.AuthUserChangePasswordRequest(name=b"ann", password=text)
    await as_root(server).user_change_password(request)


async def add_ann_again(server):
    root = as_root(server)
    await root.change_auth("auth_user_delete", auth.AuthUserDeleteRequest(name=b"ann"))
    await root.user_add(auth.AuthUserAddRequest(name=b"ann", password=b"first"))
    grant = auth.AuthUserGrantRoleRequest(user=b"ann", role=b"ann")
    await root.change_auth("auth_user_grant_role", grant)


async def test_stream_ends_only_if_its_login_s_password_has_changed(server, start_round):
    await add_ann_again(server)
    by_password = watch_as_ann(server, b"a")
    by_certificate = Sink(server.callers.api(lambda: Caller(b"ann", has_certificate=True)), [b"a"])
    await set_password(server, b"first")
    start_round()
    assert by_password.error is None
    await set_password(server, b"second")
    later = watch_as_ann(server, b"a")
    start_round()
    assert by_password.error == "etcdserver: the password was changed; reopen the stream"
    assert (by_certificate.error, later.error) == (None, None)


async def test_stream_ends_if_its_user_was_deleted_between_two_rounds(server, start_round):
    await add_ann_again(server)
    callers = Caller(b"ann"), Caller(b"ann", has_certificate=True)
    sinks = [Sink(server.callers.api(lambda caller=caller: caller), [b"a"]) for caller in callers]
    await add_ann_again(server)
    later = watch_as_ann(server, b"a")
    start_round()
    assert {sink.error for sink in sinks} == {"etcdserver: the user was deleted; reopen the stream"}
    assert later.error is None


async def test_watch_of_the_member_itself_is_never_checked(server, start_round):
    sink = Sink(server.api, [b"z"])
    start_round()
    start_round()
    assert (sink.cancelled, len(sink.stream.watchers)) == ([], 1)


async def test_watch_created_while_auth_was_off_is_judged_by_its_user(server, start_round):
    sink = watch_as_ann(server, b"a")
    start_round()
    await as_root(server).change_auth("auth_disable", rpc.AuthDisableRequest())
    sink.stream.handle(rpc.WatchRequest(create_request={"key": b"z"}))
    start_round()
    await as_root(server).change_auth("auth_enable", rpc.AuthEnableRequest())
    start_round()
    start_round()
    assert sink.cancelled == [1]


async def test_round_without_a_change_looks_at_no_stream(server, start_round, monkeypatch):
    start_round()
    with monkeypatch.context() as patches:
        patches.setattr(server.state, "hub", hub := Mock())
        start_round()
    assert not hub.mock_calls


async def test_round_runs_in_steps_and_skips_what_ends_meanwhile(server, start_round, monkeypatch):
    kept, closed = watch_as_ann(server, b"a1", b"a2", b"a3"), watch_as_ann(server, b"a")
    await revoke(server)
    start_round()
    monkeypatch.setattr(watch_permissions, "STEP_S", 0.0)
    start_round()
    assert kept.cancelled == [0]
    kept.stream.handle(rpc.WatchRequest(cancel_request={"watch_id": 1}))
    kept.stream.handle(rpc.WatchRequest(create_request={"key": b"z", "watch_id": 1}))
    closed.stream.close()
    await async_wait_until(lambda: 2 in kept.cancelled)
    assert (kept.cancelled, closed.cancelled) == ([0, 1, -1, 2], [])
