"""The audit log has every denied read, and a follower forwards a JWT that it could not sign."""

import json
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import jwt
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from kvorum.proto import election_pb2 as election
from kvorum.proto import rpc_pb2 as rpc
from tests.interop.test_auth_fixes import get
from tests.support.auth.key_files import key_of
from tests.support.cluster import start_cluster
from tests.support.interop.auth_matrix import Step, Target, secured, step
from tests.support.params import extended

_LEADER = Step(
    "Election/Leader",
    "/v3electionpb.Election/Leader",
    election.LeaderRequest(name=b"b"),
    election.LeaderResponse,
)
_WATCH = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"b1"))
READS = (
    get(b"b1"),
    _LEADER,
    replace(
        _LEADER, name="Election/Observe", method="/v3electionpb.Election/Observe", streams=True
    ),
    step("Maintenance/Hash", rpc.HashRequest()),
    step("Maintenance/HashKV", rpc.HashKVRequest()),
    step("Watch/Watch", _WATCH, lambda got: got.cancel_reason or "ok", streams=True),
)


@pytest.mark.parametrize(
    ("kind", "tokens"),
    [("kvorum3.5", "jwt"), ("kvorum3.7", "simple"), extended("kvorum3.4", "jwt")],
)
def test_audit_log_records_every_denied_read(kind: str, tokens: str, tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(b"secret")
    log, options = tmp_path / "audit.log", f"{tokens},sign-method=HS256,priv-key={tmp_path}/key"
    with secured(kind, f"--audit-log={log}", f"--auth-token={options}") as (server, target):
        stale = target.token("reader")
        target.auth("RoleAdd", target.token("root"), name="other")
        # A simple token names its Raft index. For one from the future, the member first catches up.
        callers = ("", "wrong.1", "wrong.99999", stale, target.token("reader"))
        for token in callers:
            for read in READS:
                batching = (("kvorum-batch", "true"),)
                assert target.answer(read, token, batching) != "ok"
        server.terminate()
    records = [json.loads(line) for line in log.read_text().splitlines()]
    denied = [record["method"] for record in records if record["code"] != "OK"]
    assert sorted(denied) == sorted(read.name for read in READS * len(callers))


@pytest.mark.parametrize(
    "kinds", [["kvorum", "kvorum"], extended(["kvorum", "stock3.6"], id="with stock")]
)
def test_member_promote_is_forwarded_by_a_member_that_only_verifies(
    kinds: list[str], tmp_path: Path
) -> None:
    key = key_of("secp256r1")
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    (tmp_path / "pub").write_bytes(public)
    flags = ["--bcrypt-cost=4", f"--auth-token=jwt,sign-method=ES256,pub-key={tmp_path}/pub"]
    with start_cluster(kinds, flags=flags) as cluster:
        cluster.move_leader(1)
        with closing(Target(cluster.targets[0])) as follower:
            follower.prepare()
            token = jwt.encode({"username": "root", "revision": 999}, jwt.Key.load(key, "ES256"))
            promote = step("Cluster/MemberPromote", rpc.MemberPromoteRequest(ID=12))
            # Only the leader looks the member up, after it has accepted the token.
            assert follower.answer(promote, token) == "NOT_FOUND: etcdserver: member not found"
