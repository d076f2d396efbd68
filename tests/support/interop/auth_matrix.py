"""What a server answers to each method, for each kind of caller, while authentication is enabled.

The requests are the same on every server, so the answers can be compared word by word.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any, Final

import grpc

from kvorum.proto import election_pb2 as election
from kvorum.proto import health_pb2 as health
from kvorum.proto import lock_pb2 as lock
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.auth_pb2 import Permission, UserAddOptions
from tests.support.cluster import start_member
from tests.support.servers import Server

ANSWER_S: Final = 60.0
PASSWORD: Final = "pw"
NO_TOKEN, WRONG, EXPIRED = "no token", "wrong token", "expired token"
USERS: Final = ("nobody", "reader", "writer", "both", "root")
"""`reader` and `writer` may read and write what begins with `a`, and `both` may do both."""
CALLERS: Final = (NO_TOKEN, WRONG, EXPIRED, *USERS)

DENIED: Final = "PERMISSION_DENIED: etcdserver: permission denied"
NOT_LOGGED_IN: Final = "INVALID_ARGUMENT: etcdserver: user name is empty"
BAD_TOKEN: Final = "UNAUTHENTICATED: etcdserver: invalid auth token"

LEASES: Final = {"empty": 101, "of a": 102, "of b": 103}
"""Leases by the keys that are attached to them."""
GRANTED: Final = 1000
"""Leases that callers grant have ids from here on."""

RANGES: Final = {"a1": (b"a1", b""), "a*": (b"a", b"b"), "a to c": (b"a", b"c"), "b1": (b"b1", b"")}
FROM_KEY: Final = (b"a", b"\0")
EVERYTHING: Final = (b"\0", b"\0")


@dataclass(frozen=True, slots=True)
class Step:
    """One call. `told` makes words of a good answer."""

    name: str
    method: str
    request: Any
    response: Any
    told: Callable[[Any], object] = lambda _: "ok"
    streams: bool = False


class Target:
    """A server with the users of the matrix."""

    def __init__(self, target: str) -> None:
        self.channel = grpc.insecure_channel(target)

    def close(self) -> None:
        self.channel.close()

    def token(self, user: str, password: str = PASSWORD) -> str:
        request = rpc.AuthenticateRequest(name=user, password=password)
        answer = self.must("/etcdserverpb.Auth/Authenticate", request, rpc.AuthenticateResponse)
        return str(answer.token)

    def must(self, method: str, request: Any, response: Any, token: str = "") -> Any:
        """A call that has to go well."""
        raw = self.channel.unary_unary(method)(
            request.SerializeToString(), timeout=ANSWER_S, metadata=_metadata(token)
        )
        return response.FromString(raw)

    def auth(self, name: str, token: str = "", /, **fields: Any) -> Any:
        """A call of etcdserverpb.Auth that has to go well."""
        kind = name if name.startswith("Auth") else f"Auth{name}"
        request = getattr(rpc, f"{kind}Request")(**fields)
        response = getattr(rpc, f"{kind}Response")
        return self.must(f"/etcdserverpb.Auth/{name}", request, response, token)

    def prepare(self) -> None:
        """Make users, roles, leases and keys, and enable authentication."""
        kinds = {
            "reader": Permission.READ,
            "writer": Permission.WRITE,
            "both": Permission.READWRITE,
        }
        for user in USERS:
            self.auth("UserAdd", name=user, password=PASSWORD)
        self.auth("UserAdd", name="secretless", options=UserAddOptions(no_password=True))
        for role, kind in kinds.items():
            self.auth("RoleAdd", name=role)
            permission = Permission(permType=kind, key=b"a", range_end=b"b")
            self.auth("RoleGrantPermission", name=role, perm=permission)
            self.auth("UserGrantRole", user=role, role=role)
        self.auth("RoleAdd", name="root")
        self.auth("UserGrantRole", user="root", role="root")
        for lease in LEASES.values():
            self.kv("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=3600))
        self.kv("KV/Put", rpc.PutRequest(key=b"a1", value=b"v"))
        self.kv("KV/Put", rpc.PutRequest(key=b"b1", value=b"v"))
        self.kv("KV/Put", rpc.PutRequest(key=b"a2", value=b"v", lease=LEASES["of a"]))
        self.kv("KV/Put", rpc.PutRequest(key=b"b2", value=b"v", lease=LEASES["of b"]))
        self.auth("AuthEnable")

    def kv(self, method: str, request: Any) -> None:
        self.channel.unary_unary(f"/etcdserverpb.{method}")(
            request.SerializeToString(), timeout=ANSWER_S
        )

    def answer(self, step: Step, token: str = "", metadata: tuple[Any, ...] = ()) -> object:
        """The answer to a call, or its status and text."""
        metadata = (*_metadata(token), *metadata)
        raw = step.request.SerializeToString()
        try:
            if not step.streams:
                found = self.channel.unary_unary(step.method)(
                    raw, timeout=ANSWER_S, metadata=metadata
                )
            else:
                call = self.channel.stream_stream(step.method)(
                    _once(raw), timeout=ANSWER_S, metadata=metadata
                )
                found = next(iter(call), None)
                call.cancel()
        except grpc.RpcError as error:
            return f"{error.code().name}: {_anonymous(error.details())}"
        return "nothing" if found is None else step.told(step.response.FromString(found))


@contextmanager
def secured(kind: str, *flags: str) -> Iterator[tuple[Server, Target]]:
    """Run a member with the users of the matrix."""
    with (
        start_member(kind, "--bcrypt-cost=4", *flags) as server,
        closing(Target(server.target)) as target,
    ):
        target.prepare()
        yield server, target


def step(method: str, request: Any, told: Any = lambda _: "ok", **more: bool) -> Step:
    response = getattr(rpc, type(request).__name__.replace("Request", "Response"))
    return Step(method, f"/etcdserverpb.{method}", request, response, told, **more)


def _metadata(token: str) -> tuple[tuple[str, str], ...]:
    return (("token", token),) if token else ()


def _once(raw: bytes) -> Iterator[bytes]:
    yield raw


def _anonymous(text: str) -> str:
    """Without the ids and addresses that each server has of its own."""
    return re.sub(r"[0-9a-f]{16}|http://[0-9.:]+", "…", text)


def _watched(response: rpc.WatchResponse) -> object:
    return response.watch_id, response.created, response.canceled, response.cancel_reason


def _service(name: str) -> Callable[..., Step]:
    def step(
        title: str,
        method: str,
        told: Callable[[Any], object] = lambda _: "ok",
        /,
        **fields: Any,
    ) -> Step:
        kind = f"Auth{method}" if name == "Auth" and not method.startswith("Auth") else method
        kind = {"Compact": "Compaction"}.get(kind, kind)
        request, response = getattr(rpc, f"{kind}Request"), getattr(rpc, f"{kind}Response")
        streams = method in {"Watch", "LeaseKeepAlive", "Snapshot"}
        path = f"/etcdserverpb.{name}/{method}"
        return Step(f"{method} {title}".strip(), path, request(**fields), response, told, streams)

    return step


def _txn(title: str, *success: rpc.RequestOp, **fields: Any) -> Step:
    return _service("KV")(title, "Txn", _parts, success=success, **fields)


def _parts(response: rpc.TxnResponse) -> object:
    return [part.WhichOneof("response") for part in response.responses]


def put_op(key: bytes, **fields: Any) -> rpc.RequestOp:
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=b"v", **fields))


def _get(key: bytes, range_end: bytes = b"") -> rpc.RequestOp:
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=key, range_end=range_end))


def _delete(key: bytes, **fields: Any) -> rpc.RequestOp:
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, **fields))


def _nested(*success: rpc.RequestOp, **fields: Any) -> rpc.RequestOp:
    return rpc.RequestOp(request_txn=rpc.TxnRequest(success=success, **fields))


def _exists(key: bytes) -> rpc.Compare:
    return rpc.Compare(key=key, target=rpc.Compare.VERSION, result=rpc.Compare.GREATER)


def steps(caller: int) -> list[Step]:
    """Every call, as the caller with this number makes it."""
    kv, watch, lease = _service("KV"), _service("Watch"), _service("Lease")
    cluster, maintenance, auth = _service("Cluster"), _service("Maintenance"), _service("Auth")
    lease_id = GRANTED + caller
    own, ranges = CALLERS[caller], {**RANGES, "from a": FROM_KEY, "everything": EVERYTHING}
    a_or_b = {"a": b"a1", "b": b"b1"}
    return [
        # Keys.
        *(
            kv(name, "Range", lambda r: r.count, key=key, range_end=end)
            for name, (key, end) in ranges.items()
        ),
        kv("serializable", "Range", lambda r: r.count, key=b"a1", serializable=True),
        kv("b serializable", "Range", lambda r: r.count, key=b"b1", serializable=True),
        kv("of an old revision", "Range", key=b"a1", revision=1),
        kv("of no key", "Range"),
        *(kv(name, "Put", key=key, value=b"v") for name, key in a_or_b.items()),
        *(kv(f"{name} prev_kv", "Put", key=key, prev_kv=True) for name, key in a_or_b.items()),
        kv("a on an empty lease", "Put", key=b"a3", lease=LEASES["empty"]),
        kv("a on a lease of b", "Put", key=b"a3", lease=LEASES["of b"]),
        kv("a on a lease of a", "Put", key=b"a3", lease=LEASES["of a"]),
        kv("a on no lease", "Put", key=b"a3", lease=9),
        kv("a again", "Put", key=b"a3", value=b"v"),
        *(kv(name, "DeleteRange", key=key) for name, key in (("a", b"a9"), ("b", b"b9"))),
        kv("a prev_kv", "DeleteRange", key=b"a9", prev_kv=True),
        kv("a to c", "DeleteRange", key=b"a8", range_end=b"a9"),
        kv("over the edge", "DeleteRange", key=b"a9", range_end=b"b0"),
        _txn("of nothing"),
        _txn("get a", _get(b"a1")),
        _txn("get b", _get(b"b1")),
        _txn("put a", put_op(b"a1")),
        _txn("put b", put_op(b"b1")),
        _txn("put a prev_kv", put_op(b"a1", prev_kv=True)),
        _txn("put a on a lease of b", put_op(b"a3", lease=LEASES["of b"])),
        _txn("put a get b", put_op(b"a1"), _get(b"b1")),
        _txn("delete a", _delete(b"a9")),
        _txn("delete a prev_kv", _delete(b"a9", prev_kv=True)),
        _txn("delete b", _delete(b"b9")),
        _txn("compare a", compare=[_exists(b"a1")]),
        _txn("compare b", compare=[_exists(b"b1")]),
        _txn("compare a put a", put_op(b"a1"), compare=[_exists(b"a1")]),
        _txn("compare b put a", put_op(b"a1"), compare=[_exists(b"b1")]),
        _txn("else put b", failure=[put_op(b"b1")]),
        _txn("nested get a", _nested(_get(b"a1"))),
        _txn("nested get b", _nested(_get(b"b1"))),
        _txn("nested put a", _nested(put_op(b"a1"))),
        _txn("nested put b", _nested(put_op(b"b1"))),
        _txn("nested delete b", _nested(_delete(b"b9"))),
        _txn("nested compare b", _nested(compare=[_exists(b"b1")])),
        _txn("nested else put b", _nested(failure=[put_op(b"b1")])),
        _txn("nested twice put b", _nested(_nested(put_op(b"b1")))),
        kv("", "Compact", revision=1),
        kv("to come", "Compact", revision=10**9),
        # Watches.
        *(
            watch(
                name,
                "Watch",
                _watched,
                create_request=rpc.WatchCreateRequest(key=key, range_end=end),
            )
            for name, (key, end) in ranges.items()
        ),
        # Leases.
        lease("", "LeaseGrant", ID=lease_id, TTL=3600),
        lease("again", "LeaseGrant", ID=LEASES["empty"], TTL=3600),
        lease("", "LeaseKeepAlive", lambda r: r.TTL, ID=LEASES["of b"]),
        lease("unknown", "LeaseKeepAlive", lambda r: r.TTL, ID=9),
        *(
            lease(f"{name}{' keys' * keys}", "LeaseTimeToLive", _life, ID=one, keys=keys)
            for name, one in (*LEASES.items(), ("unknown", 9))
            for keys in (False, True)
        ),
        lease("", "LeaseLeases"),
        lease("its own", "LeaseRevoke", ID=lease_id),
        lease("unknown", "LeaseRevoke", ID=9),
        lease("of b", "LeaseRevoke", ID=LEASES["of b"] if own != "root" else 9),
        # Members.
        cluster("", "MemberList", lambda r: len(r.members)),
        cluster("linearizable", "MemberList", lambda r: len(r.members), linearizable=True),
        cluster("without URL", "MemberAdd"),
        # Stock 3.5.1 may drop a change that follows another at once. A write goes between.
        cluster("", "MemberRemove", ID=1),
        lease("behind a removal", "LeaseRevoke", ID=9),
        cluster("", "MemberUpdate", ID=1, peerURLs=["http://127.0.0.1:1"]),
        lease("behind an update", "LeaseRevoke", ID=9),
        cluster("", "MemberPromote", ID=1),
        # Maintenance.
        maintenance("get", "Alarm", lambda r: len(r.alarms)),
        *(
            maintenance(name, "Alarm", lambda r: len(r.alarms), action=name, alarm=1, memberID=1)
            for name in ("ACTIVATE", "DEACTIVATE")
        ),
        maintenance("", "Status"),
        maintenance("", "Defragment"),
        maintenance("", "Hash"),
        maintenance("", "HashKV"),
        maintenance("to come", "HashKV", revision=10**9),
        maintenance("", "Snapshot"),
        maintenance("", "MoveLeader", targetID=1),
        maintenance("validate", "Downgrade", action="VALIDATE", version="3.0.0"),
        maintenance("cancel", "Downgrade", action="CANCEL"),
        # Users and roles.
        auth("", "AuthEnable"),
        auth("", "AuthStatus", lambda r: (r.enabled, r.authRevision)),
        auth("well", "Authenticate", name="reader", password=PASSWORD),
        auth("wrong", "Authenticate", name="reader", password="other"),
        auth("unknown", "Authenticate", name="unknown", password=PASSWORD),
        auth("without password", "Authenticate", name="secretless", password=PASSWORD),
        auth("of nobody", "Authenticate"),
        auth("", "UserList", lambda r: list(r.users)),
        *(
            auth(name, "UserGet", lambda r: list(r.roles), name=name)
            for name in ("reader", "root", "unknown", "nobody", "")
        ),
        auth("", "UserAdd", name="new", password=PASSWORD),
        auth("again", "UserAdd", name="new", password=PASSWORD),
        auth("without name", "UserAdd", password=PASSWORD),
        auth("", "UserChangePassword", name="new", password="other"),
        auth("its own", "UserChangePassword", name=own, password=PASSWORD),
        auth("unknown", "UserChangePassword", name="unknown", password="other"),
        auth("", "UserGrantRole", user="new", role="reader"),
        auth("unknown", "UserGrantRole", user="new", role="unknown"),
        auth("", "UserRevokeRole", name="new", role="reader"),
        auth("again", "UserRevokeRole", name="new", role="reader"),
        auth("root", "UserRevokeRole", name="root", role="root"),
        auth("", "UserDelete", name="new"),
        auth("again", "UserDelete", name="new"),
        auth("root", "UserDelete", name="root"),
        auth("", "RoleList", lambda r: list(r.roles)),
        *(
            auth(name, "RoleGet", lambda r: len(r.perm), role=name)
            for name in ("reader", "root", "unknown", "")
        ),
        auth("", "RoleAdd", name="new"),
        auth("again", "RoleAdd", name="new"),
        auth("without name", "RoleAdd"),
        auth("", "RoleGrantPermission", name="new", perm=Permission(key=b"k")),
        auth("unknown", "RoleGrantPermission", name="unknown", perm=Permission(key=b"k")),
        auth("", "RoleRevokePermission", role="new", key=b"k"),
        auth("again", "RoleRevokePermission", role="new", key=b"k"),
        auth("", "RoleDelete", role="new"),
        auth("again", "RoleDelete", role="new"),
        auth("root", "RoleDelete", role="root"),
        # Locks and elections.
        *_concurrency(b"a", caller),
        *_concurrency(b"b", caller),
        Step(
            "Health",
            "/grpc.health.v1.Health/Check",
            health.HealthCheckRequest(),
            health.HealthCheckResponse,
        ),
        Step("unknown method", "/etcdserverpb.KV/Nothing", rpc.RangeRequest(), rpc.RangeResponse),
    ]


def _life(response: rpc.LeaseTimeToLiveResponse) -> object:
    return response.grantedTTL, sorted(response.keys)


def _concurrency(name: bytes, caller: int) -> Iterator[Step]:
    """Locks and elections below `name`, on a lease that is there."""
    shown, lease_id = name.decode(), LEASES["empty"]
    key = b"%b-lock/%x" % (name, lease_id)
    lock_request = lock.LockRequest(name=name + b"-lock", lease=lease_id)
    unlock = lock.UnlockRequest(key=key)
    yield Step(f"Lock {shown}", "/v3lockpb.Lock/Lock", lock_request, lock.LockResponse)
    yield Step(f"Unlock {shown}", "/v3lockpb.Lock/Unlock", unlock, lock.UnlockResponse)
    own = lock.LockRequest(name=b"%b-own-%d" % (name, caller))
    yield Step(f"Lock {shown} without lease", "/v3lockpb.Lock/Lock", own, lock.LockResponse)

    path, seat = "/v3electionpb.Election", name + b"-seat"
    campaign = election.CampaignRequest(name=seat, lease=lease_id, value=b"v")
    leader = election.LeaderKey(name=seat, key=b"%b/%x" % (seat, lease_id), rev=1, lease=lease_id)
    proclaim = election.ProclaimRequest(leader=leader, value=b"v")
    resign = election.ResignRequest(leader=leader)
    who = election.LeaderRequest(name=seat)
    yield Step(f"Campaign {shown}", f"{path}/Campaign", campaign, election.CampaignResponse)
    yield Step(f"Leader {shown}", f"{path}/Leader", who, election.LeaderResponse)
    yield Step(f"Proclaim {shown}", f"{path}/Proclaim", proclaim, election.ProclaimResponse)
    yield Step(f"Resign {shown}", f"{path}/Resign", resign, election.ResignResponse)
