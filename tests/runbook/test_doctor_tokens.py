"""`kvorum doctor` on members that do not accept each other's tokens."""

from unittest.mock import AsyncMock

import pytest

from kvorum.client import Client
from kvorum.client.calls.methods import AUTHENTICATE
from kvorum.ops.doctor import evidence, tokens
from kvorum.ops.doctor.checks import run_checks
from kvorum.ops.doctor.findings import Severity
from kvorum.ops.status.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.proto.rpc_pb2 import AuthenticateResponse, StatusResponse
from tests.support.client.fakes import client_of
from tests.support.client.guarded_member import GuardedMember
from tests.support.cluster import start_cluster


@pytest.mark.parametrize("keys", ["aa", "ab"])
async def test_different_jwt_keys_are_a_problem(tmp_path, monkeypatch, keys):
    def flags_of(index, kind):
        (key := tmp_path / f"{index}.key").write_text(keys[index] * 64)
        return [f"--auth-token=jwt,sign-method=HS256,priv-key={key}", "--bcrypt-cost=4"]

    async def healthy_view(_):
        return view

    with start_cluster(["stock3.6", "kvorum3.6"], flags_of=flags_of) as cluster:
        async with Client(cluster.endpoints) as client:
            view = await fetch_cluster_status(client)
            await client.auth.user_add("root", "secret")
            await client.auth.user_grant_role("root", "root")
            await client.auth.enable()
        # Whether the reads of the status fail depends on the order of their logins.
        monkeypatch.setattr(evidence, "fetch_cluster_status", healthy_view)
        async with Client(cluster.endpoints, user="root", password="secret") as client:
            found = await evidence.collect_evidence(
                client, None, hashes=False, hash_s_max=0, busy_s=0
            )
    severities = [one.severity for one in run_checks(found) if "--auth-token" in one.remediation]
    assert severities == ([] if keys == "aa" else [Severity.PROBLEM])


async def test_member_that_has_not_applied_the_login_yet_is_no_problem(monkeypatch):
    member = GuardedMember()
    login = member.unary[AUTHENTICATE.path] = AsyncMock(
        side_effect=[AuthenticateResponse(token=token) for token in "12"]
    )

    async def catch_up(_):
        member.good.add(str(login.await_count))

    monkeypatch.setattr(tokens, "fetch_cluster_status", catch_up)
    async with client_of(member, user="u", password="pw") as client:
        lagging = MemberView(1, "m1", (), (), False, member.endpoint, StatusResponse())
        assert await tokens.probe_token(client, ClusterView(1, (lagging,), 1, 1)) == {"m1": True}
