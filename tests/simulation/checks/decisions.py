"""Compares a member's RBAC decisions with the model's, for every form of a write.

A missing check shows only in a request that needs just the permission that its user lacks. Clients
seldom draw one, so these are made from the bounds of the permissions.
"""

from collections.abc import Iterator
from itertools import product
from typing import Any

from kvorum.auth import AuthInfo
from kvorum.errors import PermissionDeniedError
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.fast_path import parse_fast_txn
from kvorum.server.apply.state import State
from tests.simulation.model.model import Model, Summary
from tests.simulation.model.model_auth import READ, WRITE, Auth, Caller
from tests.simulation.model.model_keys import FROM_KEY, Rejected
from tests.simulation.situations import situation
from tests.simulation.world.kernel import Kernel
from tests.simulation.world.timeline import describe

PARTLY_READABLE = situation("a user may write a range, and read only its start")


class Decisions:
    """Tries each combination of a user's rights once in a run."""

    def __init__(self, kernel: Kernel, model: Model) -> None:
        self._kernel, self._model = kernel, model
        self._tried: set[tuple[bool, ...]] = set()

    def check(self, name: str, state: State, expected: Summary) -> None:
        auth = expected.auth
        for user in (one for one in auth.users if not auth.is_root(one)):
            caller = self._model.caller(expected, user, auth.revision)
            leases = {
                all(auth.permits(user, WRITE, key) for key in caller.keys_of(lease)): lease
                for lease in expected.leases
            }
            for key, end in _spans(auth, user):
                rights = tuple(
                    auth.permits(user, access, key, one)
                    for access, one in product((READ, WRITE), (b"", end))
                )
                if rights == (True, False, True, True):
                    self._kernel.reach(PARTLY_READABLE)
                for may_attach, lease in ({True: 0} | leases).items():
                    if (case := (*rights, may_attach)) not in self._tried:
                        self._tried.add(case)
                        for kind, request in _writes(key, end, lease):
                            self._compare(name, state, caller, kind, request)

    def _compare(self, name: str, state: State, caller: Caller, kind: str, request: Any) -> None:
        is_permitted = is_admitted = True
        try:
            caller.run(kind, request)
        except Rejected:
            is_permitted = False
        fast = parse_fast_txn(request.SerializeToString()) if kind == "txn" else None
        try:
            state.authorizer.check_entry(AuthInfo(caller.name, caller.revision), fast or request)
        except PermissionDeniedError:
            is_admitted = False
        self._kernel.check(
            is_admitted == is_permitted,
            "wrong permission",
            lambda: describe(name, "permits" if is_admitted else "denies", caller.name, request),
        )


def _spans(auth: Auth, user: bytes) -> Iterator[tuple[bytes, bytes]]:
    granted = [one for role in auth.users[user].roles for one in auth.roles[role]]
    bounds = sorted({b"k", *(bound for one in granted for bound in one[:2] if bound > FROM_KEY)})
    for at, key in enumerate(bounds):
        for end in (key + b"\0\0", *bounds[at + 1 : at + 3], FROM_KEY):
            yield key, end


def _writes(key: bytes, end: bytes, lease: int) -> Iterator[tuple[str, Any]]:
    """Yield each operation alone, in either branch of a transaction, and in a nested one."""
    span = {"key": key, "range_end": end}
    bodies = [{"compare": [span]}]
    operations = [{"request_range": span}]
    for prev_kv in (False, True):
        put = rpc.PutRequest(key=key, lease=lease, prev_kv=prev_kv)
        delete = rpc.DeleteRangeRequest(**span, prev_kv=prev_kv)
        yield from (("put", put), ("delete_range", delete))
        operations += [{"request_put": put}, {"request_delete_range": delete}]
    bodies += [{branch: [one]} for one in operations for branch in ("success", "failure")]
    for body in bodies:
        yield "txn", rpc.TxnRequest(**body)
        yield "txn", rpc.TxnRequest(failure=[{"request_txn": body}])
    unchanged = {"key": key, "target": "MOD", "mod_revision": 1}
    update = {"request_put": {"key": key, "value": b"v", "lease": lease}}
    yield "txn", rpc.TxnRequest(compare=[unchanged], success=[update])  # it has a fast path
