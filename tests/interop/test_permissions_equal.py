"""What stock members permit, also where permissions and requests make no sense: we say the same.

In a cluster each member judges a write for itself. If one refuses a transaction that others do, it
has other keys from then on.
"""

from contextlib import nullcontext
from itertools import product
from random import Random

import pytest

from kvorum.auth.permissions import UserPermissions
from kvorum.proto.auth_pb2 import Permission
from tests.support.cluster import start_cluster, start_member
from tests.support.params import stock_versions
from tests.support.random_requests import PASSWORD, Connection, Refused
from tests.support.seeds import SEED

USERS, PERMISSIONS_MAX, ASKED = 10, 12, 40
KEYS = [*(bytes([letter]) for letter in range(ord("a"), ord("z") + 1)), b"a\0", b"c1", b"m\xff"]
ENDS = [*KEYS, *KEYS, *([b""] * 9), *([b"\0"] * 9)]


def add_user(member: Connection, name: str, chance: Random, *, is_sound: bool) -> list[Permission]:
    """With one role and permissions by chance. Returns them as the server keeps them."""
    member.call("UserAdd", name=name, password=PASSWORD)
    member.call("RoleAdd", name=name)
    for _ in range(chance.randint(1, PERMISSIONS_MAX)):
        key, end = chance.choice(KEYS), chance.choice(ENDS)
        if is_sound and end not in {b"", b"\0"} and end <= key:
            continue  # later releases than 3.4.23 refuse it
        permission = Permission(permType=chance.randrange(3), key=key, range_end=end)
        member.call("RoleGrantPermission", name=name, perm=permission)
    member.call("UserGrantRole", user=name, role=name)
    return list(member.call("RoleGet", role=name).perm)


@pytest.mark.parametrize("version", stock_versions("3.4", "3.5", "3.6"))
def test_random_permissions_match_stock(version: str) -> None:
    chance, permitted = Random(SEED), 0
    with start_member(f"stock{version}", "--bcrypt-cost=4") as server, Connection(server) as member:
        users = {
            f"u{number}": add_user(member, f"u{number}", chance, is_sound=version != "3.4")
            for number in range(USERS)
        }
        member.enable_auth({})
        for name, permissions in users.items():
            rights, token = UserPermissions(permissions, is_root=False), member.login(name)
            for _ in range(ASKED):
                key, end = chance.choice(KEYS), chance.choice(ENDS)
                for kind, ours in (("range", rights.reads), ("delete_range", rights.writes)):
                    operation = {f"request_{kind}": {"key": key, "range_end": end}}
                    is_permitted = not member.refusal("Txn", token, success=[operation])
                    assert is_permitted == ours.covers(key, end), (kind, key, end, permissions)
                    permitted += is_permitted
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
