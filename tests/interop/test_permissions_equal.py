"""What stock members permit, also where permissions and requests make no sense: we say the same.

In a cluster each member judges a write for itself. If one refuses a transaction that others do, it
has other keys from then on.
"""

from __future__ import annotations

import http.client
import json
from base64 import b64decode, b64encode
from contextlib import closing, nullcontext
from itertools import product
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvorum.auth.permissions import UserPermissions
from kvorum.proto.auth_pb2 import Permission
from tests.cluster import start_cluster
from tests.interop.params import stock_versions
from tests.random_requests import Connection, Refused
from tests.seeds import SEED
from tests.servers import start_server
from tests.stock import require_stock_34, require_stock_35, require_stock_36

USERS, PERMISSIONS_MAX, ASKED = 10, 12, 40
KEYS = [*(bytes([letter]) for letter in range(ord("a"), ord("z") + 1)), b"a\0", b"c1", b"m\xff"]
ENDS = [*KEYS, *KEYS, *([b""] * 9), *([b"\0"] * 9)]


class Gateway:
    def __init__(self, port: int) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)

    def close(self) -> None:
        self._connection.close()

    def ask(self, path: str, token: str = "", **message: Any) -> tuple[int, dict[str, Any]]:
        headers = {"Authorization": token} if token else {}
        self._connection.request("POST", f"/v3{path}", json.dumps(message), headers)
        answer = self._connection.getresponse()
        return answer.status, json.loads(answer.read())

    def must(self, path: str, **message: Any) -> dict[str, Any]:
        status, answer = self.ask(path, **message)
        assert status == 200, (path, answer)
        return answer

    def add_user(self, name: str, chance: Random, *, is_sound: bool) -> list[Permission]:
        """With one role and permissions by chance. Returns them as the server keeps them."""
        self.must("/auth/user/add", name=name, password="p")
        self.must("/auth/role/add", name=name)
        for _ in range(chance.randint(1, PERMISSIONS_MAX)):
            key, end = chance.choice(KEYS), chance.choice(ENDS)
            if is_sound and end not in {b"", b"\0"} and end <= key:
                continue  # later releases than 3.4.23 refuse it
            permission = {"permType": chance.randrange(3), **_range(key, end)}
            self.must("/auth/role/grant", name=name, perm=permission)
        self.must("/auth/user/grant", user=name, role=name)
        kept = self.must("/auth/role/get", role=name).get("perm", [])
        return [
            Permission(
                permType=one.get("permType", "READ"),
                key=b64decode(one["key"]),
                range_end=b64decode(one.get("range_end", "")),
            )
            for one in kept
        ]


def _range(key: bytes, end: bytes) -> dict[str, str]:
    return {"key": b64encode(key).decode(), "range_end": b64encode(end).decode()}


@pytest.mark.parametrize("version", stock_versions("3.4", "3.5", "3.6"))
def test_random_permissions_match_stock(version: str) -> None:
    required = {"3.4": require_stock_34, "3.5": require_stock_35, "3.6": require_stock_36}
    stock: Path = required[version]().etcd
    chance, permitted = Random(SEED), 0
    with (
        start_server(str(stock), extra_flags=["--bcrypt-cost=4"]) as server,
        closing(Gateway(server.client_port)) as gateway,
    ):
        gateway.must("/auth/user/add", name="root", password="p")
        gateway.must("/auth/user/grant", user="root", role="root")
        users = {
            f"u{number}": gateway.add_user(f"u{number}", chance, is_sound=version != "3.4")
            for number in range(USERS)
        }
        gateway.must("/auth/enable")
        for name, permissions in users.items():
            rights = UserPermissions(permissions, is_root=False)
            token = gateway.must("/auth/authenticate", name=name, password="p")["token"]
            for _ in range(ASKED):
                key, end = chance.choice(KEYS), chance.choice(ENDS)
                for kind, ours in (("Range", rights.reads), ("DeleteRange", rights.writes)):
                    operation = {f"request{kind}": _range(key, end)}
                    status, _ = gateway.ask("/kv/txn", token, success=[operation])
                    assert (status == 200) == ours.covers(key, end), (kind, key, end, permissions)
                    permitted += status == 200
    assert USERS * ASKED / 5 < permitted < USERS * ASKED * 9 / 5


@pytest.mark.parametrize("kind", ["kvorum3.7", "stock3.7", "stock3.6"])
def test_inverted_range_under_permissions_with_one_start_depends_on_the_version(kind: str) -> None:
    chance, version, disputed = Random(SEED), kind[-3:], []
    while not disputed:
        starts = sorted(chance.choices(KEYS[:4], k=6))
        spans = list(zip(starts, chance.sample(KEYS[4:12], 6), strict=True))
        granted = [Permission(key=key, range_end=end) for key, end in spans]
        old, new = (
            UserPermissions(granted, is_root=False, orders_by_end=one) for one in (False, True)
        )
        asked = product(KEYS[:12], repeat=2)
        disputed = [span for span in asked if old.reads.covers(*span) != new.reads.covers(*span)]
    with start_cluster([kind], flags=["--bcrypt-cost=4"]) as cluster:
        cluster.wait_version(0, version)
        with Connection(cluster.members[0]) as member:
            member.enable_auth({"app": {}})
            root = member.login("root")
            for permission in granted:
                member.call("RoleGrantPermission", root, name="app", perm=permission)
            for key, end in disputed:
                is_permitted = (new if version == "3.7" else old).reads.covers(key, end)
                with nullcontext() if is_permitted else pytest.raises(Refused, match="denied"):
                    member.call("Range", member.login("app"), key=key, range_end=end)
