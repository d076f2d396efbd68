"""How many bcrypts logins cost when their callers give up."""

import asyncio
import threading
from base64 import b64encode

import pytest

from kvorum.auth.passwords import hash_password, is_password
from kvorum.errors import AuthFailedError
from kvorum.proto import raft_auth_pb2 as auth
from kvorum.server.api import credentials
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.server.api.test_credentials import member_with

pytestmark = [pytest.mark.pure, pytest.mark.usefixtures("forked_workers")]

QUEUE_MAX = 3


class Logins:
    """A member with one thread for bcrypt, which waits for `resumed`. A name is its password."""

    def __init__(self, member):
        self.member, self.hashed, self.resumed = member, [], threading.Event()

    def is_password(self, password, hashed):
        self.hashed.append(password)
        self.resumed.wait()
        return is_password(password, hashed)

    async def set_password(self, field, request, password):
        request.hashedPassword = b64encode(hash_password(password, 4))
        await self.member.change(field, request)

    async def log_in(self, name, password=None):
        request = auth.InternalAuthenticateRequest(name=name, password=password or name)
        return await asyncio.wait_for(self.member.credentials.authenticate(request), TIMEOUT_S)

    async def start(self, name, password=None):
        """Return a login once it has a thread, or waits for one."""
        login = asyncio.create_task(self.log_in(name, password))
        await asyncio.create_task(self.member.server.reads.wait_linearizable())
        await async_wait_until(lambda: self.hashed)
        return login

    async def give_up(self, name, password=None):
        login = await self.start(name, password)
        assert login.cancel()
        await asyncio.wait([login])


@pytest.fixture
async def logins(tmp_path, monkeypatch):
    monkeypatch.setattr(credentials, "HASH_THREADS_MAX", 1)
    monkeypatch.setattr(credentials, "HASHES_MAX", QUEUE_MAX)
    async with member_with(tmp_path, monkeypatch, "jwt") as member:
        logins = Logins(member)
        for name in (b"joe", b"sue"):
            await logins.set_password("auth_user_add", auth.AuthUserAddRequest(name=name), name)
        monkeypatch.setattr(credentials, "is_password", logins.is_password)
        yield logins
        logins.resumed.set()


async def test_right_password_costs_one_bcrypt_although_its_caller_has_gone(logins):
    await logins.give_up(b"joe")
    retry = await logins.start(b"joe")
    logins.resumed.set()
    await retry
    await logins.log_in(b"joe")
    assert logins.hashed == [b"joe"]


@pytest.mark.parametrize("has_gone", [True, False])
async def test_password_that_changes_during_its_bcrypt_is_rejected(logins, has_gone):
    login = await (logins.give_up if has_gone else logins.start)(b"joe")
    change = auth.AuthUserChangePasswordRequest(name=b"joe")
    await logins.set_password("auth_user_change_password", change, b"new")
    logins.resumed.set()
    with pytest.raises(AuthFailedError):
        await (login or logins.log_in(b"joe"))
    await logins.log_in(b"joe", b"new")
    assert logins.hashed == [b"joe", b"joe", b"new"]


@pytest.mark.parametrize("name", [b"joe", b"unknown"])
async def test_wrong_password_and_unknown_user_always_cost_a_bcrypt(logins, name):
    await logins.give_up(name, b"wrong")
    logins.resumed.set()
    for _ in range(2):
        with pytest.raises(AuthFailedError):
            await logins.log_in(name, b"wrong")
        await logins.log_in(b"joe")
    assert logins.hashed == [b"wrong", b"wrong", b"joe", b"wrong"]


@pytest.mark.parametrize("name", [b"joe", b"unknown"])
async def test_running_bcrypt_keeps_its_slot_and_cancelled_logins_leave_the_queue(logins, name):
    await logins.give_up(name)
    for _ in range(2 * QUEUE_MAX):
        await logins.give_up(b"sue", b"dropped")
    waiting = [await logins.start(b"sue") for _ in range(QUEUE_MAX)]
    assert logins.hashed == [name]
    logins.resumed.set()
    await asyncio.gather(*waiting)
    assert logins.hashed == [name, b"sue"]


async def test_cached_password_gets_its_jwt_while_bcrypt_is_busy(logins):
    logins.resumed.set()
    await logins.log_in(b"joe")
    logins.resumed.clear()
    other = await logins.start(b"sue")
    await logins.log_in(b"joe")
    assert not other.done()
    logins.resumed.set()
    await other
