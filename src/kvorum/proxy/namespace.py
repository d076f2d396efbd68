"""`--namespace`: confines clients to a key prefix, which is hidden from them.

Lock and election names are prefixed too. This is not access control: use RBAC for that, with
permissions on the full keys.

Source: etcd client/v3/namespace (which fields are keys).
"""

from collections.abc import Callable
from typing import Any, Final

from kvorum.client.namespace import KeyPrefix
from kvorum.proto import election_pb2 as election
from kvorum.proto import lock_pb2 as lock
from kvorum.proto import rpc_pb2 as rpc

_ELECTION: Final = "/v3electionpb.Election"


class Namespace(KeyPrefix):
    """Adds the prefix to requests and strips it from responses, in place.

    `to_member` and `to_client` map method paths to their rewrite functions. `to_client` also gives
    the response class.
    """

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        key, name, leader = self.add_to_key, self._add_to_name, self._add_to_leader
        self.to_member: dict[str, Callable[[Any], None]] = {
            "/etcdserverpb.KV/Range": self.add_to_range,
            "/etcdserverpb.KV/RangeStream": self.add_to_range,
            "/etcdserverpb.KV/Put": key,
            "/etcdserverpb.KV/DeleteRange": self.add_to_range,
            "/etcdserverpb.KV/Txn": self.add_to_txn,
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

    # Requests

    def _add_to_name(self, message: Any) -> None:
        """Prefix even an empty name, which the member accepts; its keys begin with `/`."""
        message.name = self.prefix + message.name

    def _add_to_leader(self, message: Any) -> None:
        message.leader.name = self.prefix + message.leader.name
        message.leader.key = self.prefix + message.leader.key

    # Responses

    def _strip_key(self, message: Any) -> None:
        message.key = message.key.removeprefix(self.prefix)

    def strip_event(self, event: Any) -> None:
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
        """Strip the prefix from a lease's keys, and hide those outside the namespace."""
        own = [key for key in response.keys if key.startswith(self.prefix)]
        del response.keys[:]
        response.keys.extend(key.removeprefix(self.prefix) for key in own)

    def _strip_leader(self, response: Any) -> None:
        response.leader.name = response.leader.name.removeprefix(self.prefix)
        response.leader.key = response.leader.key.removeprefix(self.prefix)
