"""Open watches while users and roles change: those that must end, and those that must go on."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvorum.client import Client
from kvorum.errors import PermissionDeniedError, UserEmptyError
from kvorum.proto import election_pb2 as election
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.auth_pb2 import Permission
from tests.support.bare_clients import Http1
from tests.support.cluster import start_member
from tests.support.interop.auth_matrix import (
    ANSWER_S,
    BAD_TOKEN,
    LEASES,
    PASSWORD,
    Target,
    secured,
    step,
)
from tests.support.proxy_processes import start_proxy
from tests.support.random_requests import jwt_flag
from tests.support.waiting import wait_until

DENIED = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
READ_A = Permission(permType=Permission.READ, key=b"a", range_end=b"b")


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def add_reader(target: Target, root: str, name: str) -> None:
    """Add a user with a role of the same name."""
    target.auth("RoleAdd", root, name=name)
    target.auth("RoleGrantPermission", root, name=name, perm=READ_A)
    target.auth("UserAdd", root, name=name, password=PASSWORD)
    target.auth("UserGrantRole", root, user=name, role=name)


def call(target: Target, token: str, path: str, kind: Any, *requests: Any) -> Iterator[Any]:
    method = target.channel.stream_stream(path, response_deserializer=kind.FromString)
    messages = (request.SerializeToString() for request in requests)
    return method(messages, timeout=ANSWER_S, metadata=[("token", token)] if token else [])


def watch(target: Target, token: str, *keys: bytes) -> Iterator[rpc.WatchResponse]:
    requests = [rpc.WatchRequest(create_request={"key": key}) for key in keys]
    responses = call(target, token, "/etcdserverpb.Watch/Watch", rpc.WatchResponse, *requests)
    assert not any(next(responses).canceled for _ in keys)
    return responses


def observe(target: Target, token: str) -> Iterator[election.LeaderResponse]:
    request = election.LeaderRequest(name=b"a")
    leaders = call(
        target, token, "/v3electionpb.Election/Observe", election.LeaderResponse, request
    )
    assert next(leaders).kv.key == b"a/leader"
    return leaders


def gateway_watch(stack: ExitStack, port: int, token: str) -> Iterator[dict[str, Any]]:
    http = stack.enter_context(Http1(port, None))
    headers = {"authorization": token} if token else {}
    http.request("POST /v3/watch", b'{"create_request":{"key":"YTE="}}', headers)
    messages = (json.loads(line) for line in http.input if line.startswith(b"{"))
    assert "canceled" not in next(messages)["result"]
    return messages


def put(target: Target, token: str, key: bytes) -> None:
    target.must("/etcdserverpb.KV/Put", rpc.PutRequest(key=key), rpc.PutResponse, token)


def error_of(responses: Iterator[Any]) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.RpcError) as raised:
        next(responses)
    return raised.value.code(), raised.value.details()


async def test_watch_ends_on_every_path_once_its_user_loses_the_permission(stack):
    server, target = stack.enter_context(secured("kvorum"))
    proxy = stack.enter_context(start_proxy("grpc-proxy", f"--endpoints={server.target}"))
    root = target.token("root")
    losses = {
        "UserDelete": {"name": "UserDelete"},
        "UserRevokeRole": {"name": "UserRevokeRole", "role": "UserRevokeRole"},
        "RoleDelete": {"role": "RoleDelete"},
        "RoleRevokePermission": {"role": "RoleRevokePermission", "key": b"a", "range_end": b"b"},
    }
    for name in losses:
        add_reader(target, root, name)
    put(target, root, b"a/leader")
    watches = [watch(target, target.token(name), b"a1") for name in losses]
    token = target.token("RoleDelete")
    watches.append(watch(stack.enter_context(closing(Target(proxy.target))), token, b"a1"))
    by_json, leaders = gateway_watch(stack, server.client_port, token), observe(target, token)
    target.auth("RoleGrantPermission", root, name="reader", perm={"key": b"b1"})
    partly = watch(target, target.token("reader"), b"a1", b"b1")

    async with Client([server.target], user="RoleDelete", password=PASSWORD) as client:
        watcher = client.watch(b"a1")
        await watcher.wait_created()
        for name, fields in losses.items():
            target.auth(name, root, **fields)
        target.auth("RoleRevokePermission", root, role="reader", key=b"b1")
        with pytest.raises(PermissionDeniedError):
            await anext(watcher)

    for responses in watches:
        last = next(responses)
        assert (last.canceled, last.created, last.cancel_reason) == (True, False, DENIED)
    assert next(by_json)["result"]["cancel_reason"] == DENIED
    assert error_of(leaders)[1] == "etcdserver: permission denied"
    last = next(partly)
    assert (last.watch_id, last.cancel_reason) == (1, DENIED)
    put(target, root, b"b1")
    put(target, root, b"a1")
    assert next(partly).events[0].kv.key == b"a1"


async def test_anonymous_watch_ends_after_auth_enable_and_a_client_with_a_user_resumes(stack):
    server = stack.enter_context(start_member("kvorum", "--bcrypt-cost=4"))
    proxy = stack.enter_context(start_proxy("grpc-proxy", f"--endpoints={server.target}"))
    target, through = (stack.enter_context(closing(Target(one.target))) for one in (server, proxy))
    put(target, "", b"a/leader")
    watches = [watch(target, "", b"a9"), watch(through, "", b"a9")]
    by_json, leaders = gateway_watch(stack, server.client_port, ""), observe(target, "")
    async with (
        Client([server.target]) as anonymous,
        Client([proxy.target], user="reader", password=PASSWORD) as reader,
    ):
        ending, resuming = anonymous.watch(b"a9"), reader.watch(b"a9")
        await ending.wait_created()
        await resuming.wait_created()
        target.prepare()
        with pytest.raises(UserEmptyError):
            await anext(ending)
        assert [error_of(one)[0] for one in watches] == [grpc.StatusCode.UNAVAILABLE] * 2
        assert "authentication was enabled" in str(next(one for one in by_json if "error" in one))
        assert "authentication was enabled" in error_of(leaders)[1]
        put(target, target.token("root"), b"a9")
        assert (await anext(resuming)).events[0].kv.key == b"a9"


@pytest.mark.parametrize("tokens", ["simple", "jwt"])
@pytest.mark.parametrize("kind", ["kvorum", pytest.param("stock3.6", marks=pytest.mark.extended)])
def test_watch_goes_on_while_its_user_keeps_the_permission(kind, tokens, tmp_path: Path):
    flag = jwt_flag(tmp_path).replace("1h", "5s") if tokens == "jwt" else "--auth-token-ttl=5"
    with secured(kind, flag) as (_, target):

        def as_root(name: str, /, **fields: Any) -> None:
            target.auth(name, target.token("root"), **fields)

        watches = [watch(target, target.token(user), b"a1") for user in ("root", "reader", "both")]
        lost = watch(target, target.token("both"), b"a2")
        as_root("UserChangePassword", name="writer", password="new")
        as_root("UserDelete", name="writer")
        as_root("RoleRevokePermission", role="reader", key=b"a", range_end=b"b")
        as_root("RoleGrantPermission", name="reader", perm=READ_A)
        as_root("RoleGrantPermission", name="both", perm={"key": b"a1"})
        as_root("RoleRevokePermission", role="both", key=b"a", range_end=b"b")
        ask = step("Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=LEASES["empty"]))
        # Each is tried once, because a use renews a simple token.
        later = [target.token("reader") for _ in range(40)]
        wait_until(lambda: target.answer(ask, later.pop()) == BAD_TOKEN, "expiry", interval_s=0.5)
        if kind == "kvorum":
            assert next(lost).canceled  # so all watches have been checked twice
        put(target, target.token("root"), b"a1")
        assert [next(one).events[0].kv.key for one in watches] == [b"a1"] * 3
