"""Our client library on members with users: a token that is no longer good is replaced, silently.

A member forgets the tokens of a user whose password is changed, and all of them when it restarts.
"""

import asyncio

import pytest

from kvorum.client import Client
from kvorum.errors import AuthFailedError, PermissionDeniedError, UserEmptyError
from tests.support.certificates import Certificates
from tests.support.params import extended
from tests.support.users import DEADLINE_S, ann, member_with_users, next_value

KINDS = ("stock3.5", extended("stock3.6"), extended("kvorum3.5"), "kvorum")
pytestmark = pytest.mark.parametrize("kind", KINDS)
LEASE_S = 3600


async def test_client_reauthenticates_when_token_is_invalidated(kind: str) -> None:
    async with member_with_users(kind) as (server, root), ann(server) as client:
        lease_id = (await client.leases.grant(100)).ID
        first = client.watch(b"a1", start_revision=1)
        await client.kv.put(b"a1", b"v1")
        assert await next_value(first) == b"v1"

        await root.auth.user_change_password("ann", "pw")
        second = client.watch(b"a2", start_revision=1)  # on the stream that there is
        await root.kv.put(b"a2", b"v2")
        assert await next_value(second) == b"v2"

        await root.auth.user_change_password("ann", "pw")
        assert (await client.leases.keep_alive_once(lease_id)).TTL == 100

        await root.auth.user_change_password("ann", "pw")
        await client.kv.put(b"a1", b"v3")
        assert await next_value(first) == b"v3"

        await root.auth.user_change_password("root", "pw")
        assert [part async for part in root.maintenance.snapshot()]


async def test_client_replaces_jwt_with_stale_auth_revision(
    kind: str, certificates: Certificates
) -> None:
    """A JWT has the revision of users and roles that it was made for."""
    pair = certificates.pair("jwt")
    signed = f"--auth-token=jwt,pub-key={pair.cert},priv-key={pair.key},sign-method=ES256"
    async with member_with_users(kind, signed) as (server, root), ann(server) as client:
        watcher = client.watch(b"a1", start_revision=1)
        await watcher.wait_created()
        for number in range(3):
            await root.auth.role_add(f"new{number}")
            later = client.watch(b"a2", start_revision=1)
            await later.wait_created()
            await root.auth.role_delete(f"new{number}")
            await client.kv.put(b"a1", b"v%d" % number)
            assert await next_value(watcher) == b"v%d" % number


async def test_client_watches_and_leases_survive_token_loss_on_restart(kind: str) -> None:
    async with member_with_users(kind) as (server, root), ann(server) as client:
        lease_id = (await client.leases.grant(LEASE_S)).ID
        watcher = client.watch(b"a1", start_revision=1)
        async with client.leases.keep_alive(lease_id) as kept:
            await anext(kept)
            server.restart()
            await root.kv.put(b"a1", b"after")
            assert await next_value(watcher) == b"after"
            async with asyncio.timeout(DEADLINE_S):
                await anext(kept)  # asked for at once on the new stream, not after 20 minutes


async def test_client_reports_permission_denied_and_wrong_password(kind: str) -> None:
    async with member_with_users(kind) as (server, root), ann(server) as client:
        allowed = client.watch(b"a1", start_revision=1)
        await client.kv.put(b"a1", b"v1")
        with pytest.raises(PermissionDeniedError):
            await client.kv.put(b"b", b"")
        with pytest.raises(PermissionDeniedError):
            await next_value(client.watch(b"b"))
        assert await next_value(allowed) == b"v1"
        await root.auth.user_change_password("ann", "other")
        with pytest.raises(AuthFailedError):
            await client.kv.get(b"a1")


async def test_client_logs_in_when_auth_is_enabled_later(kind: str) -> None:
    async with member_with_users(kind) as (server, root):
        await root.auth.disable()
        async with ann(server) as client, Client([server.target]) as nobody:
            await client.kv.put(b"a1", b"v1")
            await root.auth.enable()
            await client.kv.put(b"a1", b"v2")
            with pytest.raises(UserEmptyError):
                await nobody.kv.get(b"a1")
