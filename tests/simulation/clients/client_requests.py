"""The requests of applications: keys and leases."""

from typing import Any

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.clients.generator import Generator
from tests.simulation.model.model import TTL_S_MAX

Request = tuple[str, Any]
LEASES_MAX = 6
WRITE_KINDS = {"put": 1.0, "any_put": 1.0, "txn": 1.0, "kube_write": 1.0, "bulk": 0.2}
CLIENT_KINDS = {
    **WRITE_KINDS,
    **dict.fromkeys(("failed_txn", "get", "range", "renew"), 1.0),
    **dict.fromkeys(("delete", "read_txn", "grant", "attach", "time_to_live"), 0.4),
    **dict.fromkeys(("kube_list", "range_stream"), 0.4),
    **dict.fromkeys(("compact", "revoke"), 0.15),
}
"""The highest weight of each."""
LEASE_KINDS = {"grant": 1.0, "renew": 1.0, "attach": 1.0, "revoke": 0.5, "time_to_live": 0.4}
HISTORY_KINDS = {"put": 1.0, "txn": 0.5, "bulk": 0.3, "delete": 0.7, "range": 1.0, "compact": 0.3}
UNCHANGING_KINDS = {"failed_txn": 1.0, "get": 0.5, "read_txn": 0.2}


class ClientRequests(Generator):
    """Each method of the tables above returns a request, or None if none makes sense now."""

    # Keys.

    def put(self) -> Request:
        return "KV/Put", rpc.PutRequest(key=self.key(), value=self.value())

    def any_put(self) -> Request:
        return "KV/Put", self.message(rpc.PutRequest)

    def delete(self) -> Request:
        fixed = {"range_end": b""} if self.flip() else {}
        return "KV/DeleteRange", self.message(rpc.DeleteRangeRequest, **fixed)

    def txn(self) -> Request:
        return "KV/Txn", self.message(rpc.TxnRequest)

    def bulk(self) -> Request:
        """Write many keys in one revision."""
        count = min(len(self.words.keys), self.sim.config.max_txn_ops, 20)
        lease = self.lease() if self.flip(0.3) else 0
        puts = [
            {"request_put": {"key": key, "value": b"%d" % self.sim.unique(), "lease": lease}}
            for key in self.rng.sample(self.words.keys, count)
        ]
        return "KV/Txn", rpc.TxnRequest(success=puts)

    def failed_txn(self) -> Request:
        never = rpc.Compare(key=b"k-", target=rpc.Compare.VERSION, version=7)
        put = {"request_put": {"key": b"k-", "value": self.value()}}
        return "KV/Txn", rpc.TxnRequest(compare=[never], success=[put])

    def get(self) -> Request:
        return "KV/Range", rpc.RangeRequest(key=self.key(), serializable=self.flip(0.1))

    def range(self) -> Request:
        fixed = {"key": b"\0", "range_end": b"\0"} if self.flip(0.15) else {}
        return "KV/Range", self.message(rpc.RangeRequest, **fixed)

    def range_stream(self) -> Request:
        if self.sim.newest_version < "3.7":
            return self.range()
        fixed = {"sort_order": 0, "sort_target": 0} if self.flip(0.8) else {}
        return "KV/RangeStream", self.message(rpc.RangeRequest, **fixed)

    def read_txn(self) -> Request:
        fixed = {"serializable": True} if self.flip(0.3) else {}
        branches = {
            name: [
                {"request_range": self.message(rpc.RangeRequest, **fixed)}
                for _ in range(self.rng.randrange(4))
            ]
            for name in ("success", "failure")
        }
        return "KV/Txn", self.message(rpc.TxnRequest, **branches)

    def compact(self) -> Request:
        return "KV/Compact", rpc.CompactionRequest(revision=self.revision(), physical=self.flip())

    # The shapes of kube-apiserver, which have fast paths.

    def kube_write(self) -> Request:
        """Create, update or delete a key, unless it has changed."""
        key = self.key()
        kv = self.model.keys[-1].get(key)
        unchanged = {"key": key, "target": "MOD", "mod_revision": kv.mod_revision if kv else 0}
        lease = self.lease() if self.flip(0.2) else 0
        write = {"request_put": {"key": key, "value": self.value(), "lease": lease}}
        if kv and self.flip(0.2):
            write = {"request_delete_range": {"key": key}}
        failure = [{"request_range": {"key": key}}] if kv or self.flip() else []
        return "KV/Txn", rpc.TxnRequest(compare=[unchanged], success=[write], failure=failure)

    def kube_list(self) -> Request:
        """Count a prefix, or read a later page of it."""
        if self.flip(0.2):
            return "KV/Range", rpc.RangeRequest(key=b"k", range_end=b"l", count_only=True)
        after = min(self.key(), b"k\xff") + b"\0"
        page = {"limit": self.rng.choice((1, 2, 5)), "revision": self.revision()}
        return "KV/Range", rpc.RangeRequest(key=after, range_end=b"l", **page)

    # Leases.

    def grant(self) -> Request | None:
        if sum(one in self.model.now.leases for one in self.words.leases) >= LEASES_MAX:
            return None
        ttl_s = self.rng.choice((TTL_S_MAX + 1, 0, -1, 1) if self.flip(0.1) else (2, 3, 5, 10))
        ids = (
            self.sim.unique(),
            -self.sim.unique(),
            0,
            self.rng.choice(self.words.leases[-8:] or [0]),
        )
        (lease_id,) = self.rng.choices(ids, (10, 1, 3, 3))
        if lease_id and lease_id not in self.words.leases:
            self.words.leases.append(lease_id)
        return "Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=lease_id, TTL=ttl_s)

    def _for_lease(self, name: str) -> Request | None:
        request = self.message(getattr(rpc, f"Lease{name}Request"))
        return (f"Lease/Lease{name}", request) if request.ID else None

    def attach(self) -> Request:
        return "KV/Put", self.message(rpc.PutRequest, lease=self.lease())

    def renew(self) -> Request | None:
        return self._for_lease("KeepAlive")

    def revoke(self) -> Request | None:
        return self._for_lease("Revoke")

    def time_to_live(self) -> Request | None:
        if self.flip(0.2):
            return "Lease/LeaseLeases", rpc.LeaseLeasesRequest()
        return self._for_lease("TimeToLive")
