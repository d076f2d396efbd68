"""`kvorum doctor` on members that do not accept each other's tokens."""

import pytest

from kvorum.client import Client
from kvorum.ops.cluster_status import fetch_cluster_status
from kvorum.ops.doctor import evidence
from kvorum.ops.doctor.checks import run_checks
from kvorum.ops.doctor.findings import Severity
from tests.cluster import start_cluster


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
