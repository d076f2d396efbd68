"""`--namespace`: clients see the keys below a prefix, and see them without it.

Names of locks and elections are keys too. It is no protection: who wants to keep clients from other
keys gives them users and roles, whose permissions are for whole keys.

Source: etcd client/v3/namespace (what counts as a key).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvorum.proto import election_pb2 as election
from kvorum.proto import lock_pb2 as lock
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_end

_ELECTION: Final = "/v3electionpb.Election"


class Namespace:
    """Changes messages in place: requests on their way to the member, responses on their way back.

    `to_member` and `to_client` have what is to be done, by the path of the method; and `to_client`
    the class of the response.
    """

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix
        key, name, leader = self._add_to_key, self._add_to_name, self._add_to_leader
        self.to_member: dict[str, Callable[[Any], None]] = {
            "/etcdserverpb.KV/Range": self.add_to_range,
            "/etcdserverpb.KV/RangeStream": self.add_to_range,
            "/etcdserverpb.KV/Put": key,
            "/etcdserverpb.KV/DeleteRange": self.add_to_range,
            "/etcdserverpb.KV/Txn": self._add_to_txn,
            "/v3lockpb.Lock/Lock": name,
            "/v3lockpb.Lock/Unlock": key,
            f"{_ELECTION}/Campaign": name,
            f"{_ELECTION}/Leader": name,
            f"{_ELECTION}/Observe": name,
            f"{_ELECTION}/Proclaim": leader,
            f"{_ELECTION}/Resign": leader,
        }
        self.to_client: dict[str, tuple[Any, Callable[[Any], None]]] = {
            "/etcdserverpb.KV/Range": (rpc.RangeResponse, self._strip_range),
            "/etcdserverpb.KV/RangeStream": (
                rpc.RangeStreamResponse,
                lambda response: self._strip_range(response.range_response),
            ),
            "/etcdserverpb.KV/Put": (rpc.PutResponse, self._strip_put),
            "/etcdserverpb.KV/DeleteRange": (rpc.DeleteRangeResponse, self._strip_deletion),
            "/etcdserverpb.KV/Txn": (rpc.TxnResponse, self._strip_txn),
            "/etcdserverpb.Lease/LeaseTimeToLive": (
                rpc.LeaseTimeToLiveResponse,
                self._strip_lease,
            ),
            "/v3lockpb.Lock/Lock": (lock.LockResponse, self._strip_key),
            f"{_ELECTION}/Campaign": (election.CampaignResponse, self._strip_leader),
            f"{_ELECTION}/Leader": (election.LeaderResponse, self._strip_kv),
            f"{_ELECTION}/Observe": (election.LeaderResponse, self._strip_kv),
        }

    # On the way to the member. An empty key stays so: the member refuses it.

    def _add_to_key(self, message: Any) -> None:
        if message.key:
            message.key = self._prefix + message.key

    def _add_to_name(self, message: Any) -> None:
        """The member accepts an empty name, whose keys begin with `/`."""
        message.name = self._prefix + message.name

    def add_to_range(self, message: Any) -> None:
        """Of anything with a key and a `range_end`."""
        if not message.key:
            return
        message.key = self._prefix + message.key
        if message.range_end == EVERYTHING_AFTER:
            message.range_end = prefix_end(self._prefix)
        elif message.range_end:
            message.range_end = self._prefix + message.range_end

    def _add_to_txn(self, txn: Any) -> None:
        for compare in txn.compare:
            self.add_to_range(compare)
        for operation in (*txn.success, *txn.failure):
            kind = operation.WhichOneof("request")
            if kind == "request_txn":
                self._add_to_txn(operation.request_txn)
            elif kind == "request_put":
                self._add_to_key(operation.request_put)
            elif kind is not None:
                self.add_to_range(getattr(operation, kind))

    def _add_to_leader(self, message: Any) -> None:
        message.leader.name = self._prefix + message.leader.name
        message.leader.key = self._prefix + message.leader.key

    # On the way to the client.

    def _strip_key(self, message: Any) -> None:
        message.key = message.key.removeprefix(self._prefix)

    def strip_event(self, event: Any) -> None:
        """Of a watch."""
        self._strip_key(event.kv)
        if event.HasField("prev_kv"):
            self._strip_key(event.prev_kv)

    def _strip_kv(self, message: Any) -> None:
        self._strip_key(message.kv)

    def _strip_range(self, response: Any) -> None:
        for kv in response.kvs:
            self._strip_key(kv)

    def _strip_put(self, response: Any) -> None:
        if response.HasField("prev_kv"):
            self._strip_key(response.prev_kv)

    def _strip_deletion(self, response: Any) -> None:
        for kv in response.prev_kvs:
            self._strip_key(kv)

    def _strip_txn(self, response: Any) -> None:
        strip = {
            "response_range": self._strip_range,
            "response_put": self._strip_put,
            "response_delete_range": self._strip_deletion,
            "response_txn": self._strip_txn,
        }
        for operation in response.responses:
            kind = operation.WhichOneof("response")
            strip[kind](getattr(operation, kind))

    def _strip_lease(self, response: Any) -> None:
        """A lease may have keys elsewhere, which are nobody's business here."""
        own = [key for key in response.keys if key.startswith(self._prefix)]
        del response.keys[:]
        response.keys.extend(key.removeprefix(self._prefix) for key in own)

    def _strip_leader(self, response: Any) -> None:
        response.leader.name = response.leader.name.removeprefix(self._prefix)
        response.leader.key = response.leader.key.removeprefix(self._prefix)
