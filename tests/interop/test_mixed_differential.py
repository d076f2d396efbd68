"""Random users send random requests to a mixed cluster: no member diverges.

Meanwhile roles change, tokens go stale, leases expire, history is compacted and NOSPACE comes and
goes. The seed fixes the requests of each client, but not how they interleave.
"""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from random import Random

import pytest

from kvorum.errors import KeyNotFoundError
from kvorum.mvcc.txn_envelope import check_no_reuse_after_delete
from kvorum.proto.rpc_pb2 import TxnRequest
from tests.support.cluster import is_kvorum, start_cluster
from tests.support.params import extended
from tests.support.random_requests import LEASES, Connection, Refused, Requests, jwt_flag
from tests.support.seeds import seeds
from tests.support.waiting import wait_until

CLIENTS, STEPS = 3, 350
GRANTS = {
    "app": {b"a": "READWRITE", b"r": "READ", b"w": "WRITE"},
    "other": {b"a": "READWRITE", b"s": "READWRITE"},
}
OLD_STOCK = "stock3.5.1"
"""Beside it, the cases that the manual lists under "Mixed clusters" are left out."""
DENIAL = "denied a transaction that unpatched members apply"


class Client:
    """Calls random members, and keeps a token until it is denied as stale."""

    def __init__(self, members, seed, *, beside_old_stock=False, has_nospace=True):
        self.random = Random(seed)
        self.requests = Requests(self.random, txn_leases=not beside_old_stock)
        self.outcomes = Counter()
        self._members = members
        self._has_nospace = has_nospace
        self._beside_old_stock = beside_old_stock
        self._tokens = {"": ""}

    def call(self, user, method, /, **fields):
        member = self.random.choice(self._members)
        try:
            if user not in self._tokens:
                self._tokens[user] = member.login(user)
            response = member.call(method, self._tokens[user], **fields)
        except Refused as refusal:
            text = refusal.args[1]
            assert "internal error" not in text, (method, fields)
            self.outcomes[text] += 1
            if user and "is old" in text and self.random.random() < 0.8:
                del self._tokens[user]
            return
        self.outcomes["ok"] += 1
        self.requests.revision = max(self.requests.revision, response.header.revision)

    def request(self):
        return self.requests.any()

    def use(self):
        for _ in range(STEPS):
            method, fields = self.request()
            self.call(self.random.choice(("", "root", "app", "app", "other")), method, **fields)

    def administer(self):
        random = self.random
        name, area = random.choice(list(GRANTS)), self.requests.key()[:1]
        permission = self.permission()
        nospace = {"memberID": 1, "alarm": "NOSPACE"}
        _, method, fields = random.choices(
            requests := (
                (8, "RoleGrantPermission", {"name": name, "perm": permission}),
                (1, "RoleRevokePermission", {"role": name, "key": area, "range_end": area + b"0"}),
                (1, "UserGrantRole", {"user": "app", "role": "other"}),
                (2, "UserRevokeRole", {"name": "app", "role": "other"}),
                (6, "LeaseGrant", {"ID": random.choice(LEASES), "TTL": 1}),
                (1, "LeaseRevoke", {"ID": random.choice(LEASES)}),
                (2, "Compact", {"revision": self.requests.revision}),
                (self._has_nospace, "Alarm", {"action": random.choice((1, 1, 7)), **nospace}),
                (6, "Alarm", {"action": "DEACTIVATE", **nospace}),
            ),
            [weight for weight, _, _ in requests],
        )[0]
        self.call("root", method, **fields)

    def permission(self):
        """Many begin at the same key; some have an unknown type or an empty range."""
        key = self.requests.key()
        ends = (b"", key + b"0", key + b"1", key[:1] + b"0", key[:1])
        end = self.random.choice(ends[::4] if self._beside_old_stock else ends)
        return {"permType": self.random.choice((0, 1, 2, 2, 3)), "key": key, "range_end": end}


class StockClient(Client):
    """Writes at a stock member, which proposes before it authorizes."""

    def request(self):
        requests = self.requests
        put = {"success": [{"request_put": requests.put()}]}
        fields = self.random.choice((requests.txn(), put, {"success": [{"request_txn": put}]}))
        try:
            check_no_reuse_after_delete(TxnRequest(**fields))
        except KeyNotFoundError:  # stock would panic
            return "Put", requests.put()
        return "Txn", fields


def state_of(member):
    """Everything that the log has made."""
    root = member.login("root")
    keys = member.call("Range", root, key=b"\0", range_end=b"\0")
    return {
        "revision": keys.header.revision,
        "keys": list(keys.kvs),
        "leases": sorted(lease.ID for lease in member.call("LeaseLeases", root).leases),
        "alarms": list(member.call("Alarm", root).alarms),
        "auth revision": member.call("AuthStatus", root).authRevision,
        "roles": {name: list(member.call("RoleGet", root, role=name).perm) for name in GRANTS},
        "users": {name: list(member.call("UserGet", root, name=name).roles) for name in GRANTS},
    }


def converged_state(members):
    """Leases go on expiring, so one look may differ; a divergence stays."""
    seen = []

    def common_state():
        try:
            seen[:] = map(state_of, members)
        except Refused as refusal:  # a stock member may not know its own token yet
            seen[:] = [refusal]
            return None
        return all(state == seen[0] for state in seen) and seen[0]

    return wait_until(common_state, lambda: seen)


def run(seed, kinds, folder):
    flags = ["--bcrypt-cost=4", *([jwt_flag(folder)] if seed % 2 else [])]
    old = OLD_STOCK in kinds
    with start_cluster(kinds, flags=flags) as cluster, ExitStack() as stack:
        cluster.move_leader(0 if old else seed // 2 % len(kinds))
        members = [stack.enter_context(Connection(member)) for member in cluster.members]
        ours = [member for member, kind in zip(members, kinds, strict=True) if is_kvorum(kind)]
        ours[0].enable_auth(GRANTS)
        asks_stock = not is_kvorum(kinds[0])
        # At cluster version 3.5, a nested put at stock under NOSPACE is a documented divergence.
        has_nospace = not (asks_stock and "kvorum3.5" in kinds)
        admin, *clients = (
            Client(ours, f"{seed}/{number}", beside_old_stock=old, has_nospace=has_nospace)
            for number in range(CLIENTS + 1)
        )
        if asks_stock:
            clients.append(StockClient(members[:1], f"{seed}/stock"))
        for _ in range(40):
            admin.call("root", "RoleGrantPermission", name="app", perm=admin.permission())
        with ThreadPoolExecutor(len(clients)) as pool:
            running = [pool.submit(client.use) for client in clients]
            while not all(one.done() for one in running):
                admin.administer()
                for _ in range(admin.random.randrange(8)):  # lets some requests through unraced
                    admin.call("root", "Range", key=b"a")
            for one in running:
                one.result()
        state = converged_state(members)
        if asks_stock:
            cluster.wait_log(1, DENIAL)
    outcomes = sum((client.outcomes for client in clients), Counter())
    assert outcomes["ok"] > CLIENTS * STEPS / 20, outcomes
    assert len(state["roles"]["app"]) > (6 if old else 12)


@pytest.mark.parametrize("offset", [0, extended(1)])  # odd seeds use JWT
@pytest.mark.parametrize(
    "kinds",
    [
        ("stock3.6", "kvorum", "kvorum"),
        extended(("stock3.5", "kvorum3.5", "kvorum")),
        ("stock3.7", "kvorum3.7", "kvorum3.7"),
        extended(("stock3.6", "kvorum3.5", "kvorum")),
        ("kvorum3.5", OLD_STOCK, "stock3.6"),
    ],
    ids=["latest 3.6", "latest 3.5", "latest 3.7", "mid-upgrade", "stock 3.5 and 3.6"],
)
def test_mixed_cluster_converges_after_random_requests(kinds, offset, tmp_path):
    for seed in seeds(1):
        run(seed + offset, kinds, tmp_path)
