"""A watch ends with its password, and outlasts the same text, for Go's clients and for ours."""

import asyncio
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvorum.client import Client
from kvorum.errors import InvalidAuthTokenError, PermissionDeniedError
from tests.support.programs import start_program
from tests.support.random_requests import jwt_flag
from tests.support.servers import Server
from tests.support.stock import require_stock
from tests.support.users import ann, client_of, member_with_users, next_value
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.extended


async def wait_for_checks(server: Server, root: Client) -> None:
    """Return once the member has checked all watches, twice: it has ended another user's."""
    await root.auth.user_add("witness", "pw")
    await root.auth.user_grant_role("witness", "r")
    async with client_of(server, "witness") as witness:
        watcher = witness.watch(b"a-quiet")
        await watcher.wait_created()
        await root.auth.user_delete("witness")
        with pytest.raises(PermissionDeniedError):
            await next_value(watcher)


@pytest.mark.parametrize("setup", ["kvorum", "kvorum3.4", "jwt"])
async def test_watch_ends_with_a_new_password_and_not_with_the_same(
    setup: str, tmp_path: Path
) -> None:
    kind = ("kvorum", jwt_flag(tmp_path)) if setup == "jwt" else (setup,)
    logs = {version: tmp_path / f"{version}.log" for version in ("3.4", "3.5", "3.6")}
    async with member_with_users(*kind) as (server, root), ann(server) as client:
        with ExitStack() as stack:
            words = f"--endpoints={server.target}", "--user=ann:pw", "watch", "--rev=1", "a"
            programs = [
                stack.enter_context(start_program(require_stock(version).etcdctl, *words, log=log))
                for version, log in logs.items()
            ]
            watcher = client.watch(b"a", start_revision=1)

            async def assert_all_get(value: str) -> None:
                await root.kv.put(b"a", value.encode())
                assert await next_value(watcher) == value.encode()
                await async_wait_until(lambda: all(value in x.read_text() for x in logs.values()))

            await assert_all_get("first")
            await root.auth.user_change_password("ann", "pw")
            await wait_for_checks(server, root)
            await assert_all_get("second")

            await root.auth.user_change_password("ann", "new")
            await wait_for_checks(server, root)
            await root.kv.put(b"a", b"secret")
            with pytest.raises(InvalidAuthTokenError):
                await next_value(watcher)
            await async_wait_until(lambda: all(one.poll() is not None for one in programs))
            assert not [log.name for log in logs.values() if "secret" in log.read_text()]


async def test_client_that_knows_the_new_password_loses_no_event() -> None:
    async with member_with_users("kvorum") as (server, root), ann(server) as client:
        watcher = client.watch(b"a", start_revision=1)
        await watcher.wait_created()
        for password in ("other", "pw"):
            await root.auth.user_change_password("ann", password)
        checks, count = asyncio.create_task(wait_for_checks(server, root)), 0
        while not checks.done():
            await root.kv.put(b"a", value := b"%d" % (count := count + 1))
            assert await next_value(watcher) == value
        await checks
        ended = r'grpc_server_handled_total\{grpc_code="Unavailable",.*"etcdserverpb.Watch".*'
        assert server.metric(ended) == 1
