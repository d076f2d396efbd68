"""A sequential model of etcd's state machine. It shares no logic with the server.

It covers the requests of `workload`. The user `app` may read and write either all keys with the
prefix `k` or none, always `OPEN_KEY`, and never `ROOT_KEY`.
"""

from __future__ import annotations

import json
import operator
from dataclasses import dataclass, field, replace
from typing import Any

from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.raftpb import ConfChange, ConfChangeType

ROOT = b"root"
ROOT_KEY, OPEN_KEY = b"r", b"z"
TTL_S_MAX = 9_000_000_000
Keys = dict[bytes, KeyValue]
_RESULTS = (operator.eq, operator.gt, operator.lt, operator.ne)
_TARGETS = ("version", "create_revision", "mod_revision", "value", "lease")


class Rejected(Exception):
    """The request changes nothing, and fails."""


@dataclass(frozen=True)
class Summary:
    """All but the keys, after one entry."""

    revision: int = 1
    compacted: int = 0
    leases: frozenset[int] = frozenset()
    alarms: frozenset[tuple[int, int]] = frozenset()
    members: dict[int, tuple[str, bool]] = field(default_factory=dict)
    """The peer URL, and whether it is a learner."""
    removed: frozenset[int] = frozenset()
    auth_enabled: bool = False
    auth_revision: int = 1
    app_has_access: bool = False
    version: int | None = None
    downgrade_target: int | None = None
    """Both are minor versions."""

    @property
    def voters(self) -> list[int]:
        return [member_id for member_id, (_, learner) in self.members.items() if not learner]


def minor_of(version: str) -> int:
    return int(version.split(".")[1])


def is_within(key: bytes, request: Any) -> bool:
    return request.key <= key < request.range_end if request.range_end else key == request.key


def read(keys: Keys, request: rpc.RangeRequest) -> rpc.RangeResponse:
    found = [keys[key] for key in sorted(keys) if is_within(key, request)]
    shown = found[: request.limit or None]
    return rpc.RangeResponse(kvs=shown, count=len(found), more=len(shown) < len(found))


class Model:
    def __init__(self) -> None:
        self.now = Summary()
        self.keys: list[Keys] = [{}, {}]
        self.events: list[list[Event]] = [[], []]
        """Both by revision."""
        self.may_run_3_4 = False
        """As in stock, it drops a tombstone at the compact revision. Later versions keep it."""
        self._auth_objects: set[tuple[str, bytes]] = set()

    def _set(self, **changes: Any) -> None:
        self.now = replace(self.now, **changes)

    def apply(self, kind: str, request: Any, header: Any) -> Any:
        """Return the response without its header, if the model has one. Raises Rejected."""
        self._authorize(kind, request, header)
        if kind in {"put", "delete_range", "txn", "lease_revoke"}:
            keys, events = dict(self.keys[-1]), []
            response = getattr(self, f"_{kind}")(request, keys, events)
            if events:
                self.keys.append(keys)
                self.events.append(events)
                self._set(revision=self.now.revision + 1)
            return response
        return getattr(self, f"_{kind}", lambda _: None)(request)

    def _authorize(self, kind: str, request: Any, header: Any) -> None:
        now, is_root = self.now, header.username == ROOT
        if not now.auth_enabled:
            return
        if kind.startswith("auth_") and not is_root:
            raise Rejected("not root")
        lease = request.ID if kind == "lease_revoke" else kind == "put" and request.lease
        keys = [key for key, kv in self.keys[-1].items() if lease and kv.lease == lease]
        if kind in {"put", "delete_range", "txn"}:
            keys.append(request.key if kind == "put" else b"k")
        if keys and not (is_root and kind == "lease_revoke"):
            if header.auth_revision < now.auth_revision:
                raise Rejected("an old auth revision, or none")
            if not (is_root or all(map(self._app_may_write, keys))):
                raise Rejected("permission denied")

    def _app_may_write(self, key: bytes) -> bool:
        return self.now.app_has_access if key.startswith(b"k") else key == OPEN_KEY

    # Keys.

    def _check_space(self) -> None:
        if self.now.alarms:
            raise Rejected("no space")

    def _put(self, request: rpc.PutRequest, keys: Keys, events: list[Event]) -> Any:
        self._check_space()
        if request.lease and request.lease not in self.now.leases:
            raise Rejected("lease not found")
        old, revision = keys.get(request.key), self.now.revision + 1
        keys[request.key] = new = KeyValue(
            key=request.key,
            value=request.value,
            lease=request.lease,
            create_revision=old.create_revision if old else revision,
            mod_revision=revision,
            version=old.version + 1 if old else 1,
        )
        events.append(Event(kv=new, prev_kv=old))
        return rpc.PutResponse(prev_kv=old if request.prev_kv else None)

    def _delete_range(self, request: Any, keys: Keys, events: list[Event]) -> Any:
        old = self._delete([key for key in keys if is_within(key, request)], keys, events)
        return rpc.DeleteRangeResponse(deleted=len(old), prev_kvs=old if request.prev_kv else ())

    def _delete(self, names: list[bytes], keys: Keys, events: list[Event]) -> list[KeyValue]:
        old = [keys.pop(name) for name in sorted(names)]
        for kv in old:
            tombstone = KeyValue(key=kv.key, mod_revision=self.now.revision + 1)
            events.append(Event(type=Event.DELETE, kv=tombstone, prev_kv=kv))
        return old

    def _txn(self, request: rpc.TxnRequest, keys: Keys, events: list[Event]) -> Any:
        if any(one.HasField("request_put") for one in (*request.success, *request.failure)):
            self._check_space()
        response = rpc.TxnResponse(succeeded=all(holds(one, keys) for one in request.compare))
        for operation in request.success if response.succeeded else request.failure:
            kind = operation.WhichOneof("request").removeprefix("request_")
            inner = getattr(operation, f"request_{kind}")
            if kind == "range":
                result = read(keys, inner)
            else:
                result = getattr(self, f"_{kind}")(inner, keys, events)
            response.responses.add(**{f"response_{kind}": result})
        return response

    def _compaction(self, request: rpc.CompactionRequest) -> None:
        if not self.now.compacted < request.revision <= self.now.revision:
            raise Rejected("compacted, or a future revision")
        self._set(compacted=request.revision)

    # Leases and alarms.

    def _lease_grant(self, request: rpc.LeaseGrantRequest) -> Any:
        self._check_space()
        if request.TTL > TTL_S_MAX:
            raise Rejected("TTL too large")
        if request.ID in self.now.leases:
            raise Rejected("lease exists")
        self._set(leases=self.now.leases | {request.ID})
        return rpc.LeaseGrantResponse(ID=request.ID, TTL=request.TTL)

    def _lease_revoke(self, request: Any, keys: Keys, events: list[Event]) -> None:
        if request.ID not in self.now.leases:
            raise Rejected("lease not found")
        self._delete([key for key, kv in keys.items() if kv.lease == request.ID], keys, events)
        self._set(leases=self.now.leases - {request.ID})

    def _alarm(self, request: rpc.AlarmRequest) -> None:
        alarm = {(request.memberID, request.alarm)}
        if request.action == rpc.AlarmRequest.ACTIVATE:
            self._set(alarms=self.now.alarms | alarm)
        elif request.action == rpc.AlarmRequest.DEACTIVATE:
            self._set(alarms=self.now.alarms - alarm)

    # Users and roles.

    def _auth_changed(self, **changes: Any) -> None:
        self._set(auth_revision=self.now.auth_revision + 1, **changes)

    def _create(self, kind: str, name: bytes) -> None:
        if (kind, name) not in self._auth_objects:
            self._auth_objects.add((kind, name))
            self._auth_changed()

    def _auth_user_add(self, request: Any) -> None:
        self._create("user", request.name)

    def _auth_role_add(self, request: Any) -> None:
        self._create("role", request.name)

    def _auth_user_grant_role(self, request: Any) -> None:
        self._create("grant", request.user)

    def _auth_role_grant_permission(self, request: Any) -> None:
        self._auth_changed(app_has_access=self.now.app_has_access or request.perm.key == b"k")

    def _auth_role_revoke_permission(self, _: Any) -> None:
        if self.now.app_has_access:
            self._auth_changed(app_has_access=False)

    def _auth_enable(self, _: Any) -> None:
        self._set(auth_enabled=True)

    def _auth_disable(self, _: Any) -> None:
        if self.now.auth_enabled:
            self._auth_changed(auth_enabled=False)

    # Versions.

    def set_version(self, version: str) -> None:
        self._set(version=minor_of(version))
        if self.now.version < 5:  # such members know no entry that ends a downgrade
            self._set(downgrade_target=None)

    def _cluster_version_set(self, request: Any) -> None:
        self.set_version(request.ver)

    def _downgrade_info_set(self, request: Any) -> None:
        self._set(downgrade_target=minor_of(request.ver) if request.enabled else None)
        self.may_run_3_4 |= self.now.downgrade_target == 4

    # Members.

    def reconfigure(self, change: ConfChange, learners_max: int) -> None:
        members, member_id = dict(self.now.members), change.node_id
        given = json.loads(change.context or "{}")
        if change.type == ConfChangeType.REMOVE_NODE:
            if member_id in members and self.now.voters != [member_id]:
                del members[member_id]
                self._set(removed=self.now.removed | {member_id})
        elif given.get("isPromote"):
            if member_id in members:
                members[member_id] = members[member_id][0], False
        elif change.type != ConfChangeType.UPDATE_NODE:  # the workload repeats the URL
            url, is_learner = given["peerURLs"][0], given.get("isLearner", False)
            is_new = member_id not in {*members, *self.now.removed}
            has_room = not is_learner or len(members) - len(self.now.voters) < learners_max
            if is_new and has_room and all(url != other for other, _ in members.values()):
                members[member_id] = url, is_learner
        self._set(members=members)


def holds(compare: rpc.Compare, keys: Keys) -> bool:
    name = _TARGETS[compare.target]
    if name == "value" and compare.key not in keys:
        return False
    actual = getattr(keys.get(compare.key) or KeyValue(), name)
    return _RESULTS[compare.result](actual, getattr(compare, name))
