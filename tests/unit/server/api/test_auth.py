"""Users and roles of one member, asked and changed by its clients."""

import asyncio
import os
from pathlib import Path

import bcrypt
import pytest

from kvorum.errors import PermissionNotGivenError, StatusError, TooManyRequestsError
from kvorum.proto.raft_auth_pb2 import (
    AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest,
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
)
from kvorum.server.api import credentials
from kvorum.server.server import EtcdServer
from tests.support.server.members import DEADLINE_S, running

PASSWORD = b"a password that is looked for"


def log_of(folder: Path) -> bytes:
    return b"".join(path.read_bytes() for path in (folder / "member" / "wal").glob("*.wal"))


async def test_raft_log_never_contains_password(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        api = server.api
        await api.user_add(AuthUserAddRequest(name=b"ann", password=PASSWORD))
        assert bcrypt.checkpw(PASSWORD, (await api.read_auth()).user(b"ann").password)
        await api.user_add(
            AuthUserAddRequest(name=b"bob", password=PASSWORD, options={"no_password": True})
        )
        changed = AuthUserChangePasswordRequest(name=b"ann", password=PASSWORD[::-1])
        await api.user_change_password(changed)
        assert bcrypt.checkpw(PASSWORD[::-1], (await api.read_auth()).user(b"ann").password)
    assert b"ann" in log_of(tmp_path)
    assert PASSWORD not in log_of(tmp_path)
    assert PASSWORD[::-1] not in log_of(tmp_path)


async def test_password_is_proposed_in_clear_for_34_members(tmp_path: Path) -> None:
    """They know no other field, and would make a user whom an empty password lets in."""
    async with running(tmp_path, emulated_version="3.4") as server:
        await server.api.user_add(AuthUserAddRequest(name=b"ann", password=PASSWORD))
    assert PASSWORD in log_of(tmp_path)


async def test_password_over_bcrypt_limit_is_rejected(server: EtcdServer) -> None:
    with pytest.raises(StatusError, match="exceeds 72 bytes"):
        await server.api.user_add(AuthUserAddRequest(name=b"ann", password=b"x" * 73))
    assert not server.state.auth.user_names()


async def test_password_hashing_queue_is_bounded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(credentials, "HASHES_MAX", 1)
    monkeypatch.setattr(os, "cpu_count", lambda: 2)  # one processor for passwords
    async with running(tmp_path, bcrypt_cost=10) as server:
        api = server.api
        requests = [AuthUserAddRequest(name=b"%d" % n, password=b"x") for n in range(4)]
        answers = asyncio.gather(*map(api.user_add, requests), return_exceptions=True)
        told = [type(answer) for answer in await asyncio.wait_for(answers, DEADLINE_S)]
        assert told == [bytes, bytes, TooManyRequestsError, TooManyRequestsError]
        assert server.state.auth.user_names() == [b"0", b"1"]


async def test_auth_request_that_panics_stock_is_not_proposed(server: EtcdServer) -> None:
    api = server.api
    longest, longer = b"n" * 32768, b"n" * 32769
    await api.change_auth("auth_role_add", AuthRoleAddRequest(name=longest))
    with pytest.raises(StatusError, match="name is too long: 32769 bytes"):
        await api.change_auth("auth_role_add", AuthRoleAddRequest(name=longer))
    with pytest.raises(StatusError, match="name is too long: 32769 bytes"):
        await api.user_add(AuthUserAddRequest(name=longer, password=b"x"))
    grant = AuthRoleGrantPermissionRequest(name=longest)
    applied = server.state.applied.index
    with pytest.raises(PermissionNotGivenError):
        await api.change_auth("auth_role_grant_permission", grant)
    assert server.state.applied.index == applied
    assert server.state.auth.role_names() == [longest]
