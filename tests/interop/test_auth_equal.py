"""Users and roles while authentication is disabled: the answers of stock, and the rows of stock.

Two servers get the same some hundreds of random requests, some of them wrong.
"""

import re
from pathlib import Path
from random import Random
from typing import Any

import grpc
import pytest

from kvorum.auth.permissions import is_range
from kvorum.proto.auth_pb2 import Permission, UserAddOptions
from tests.support.interop.backups import rows_of
from tests.support.params import extended, stock_versions
from tests.support.random_requests import Connection, Refused
from tests.support.seeds import SEED
from tests.support.servers import start_server
from tests.support.stock import require_stock_34, require_stock_35, require_stock_36

STEPS = 300

VERSIONS = {"3.4": require_stock_34, "3.5": require_stock_35, "3.6": require_stock_36}

BUCKETS = (b"auth", b"authUsers", b"authRoles")
INVALID_RANGE = (grpc.StatusCode.INVALID_ARGUMENT.value[0], "etcdserver: invalid auth management")
QUICK = "--bcrypt-cost=4"
HASH = re.compile(rb"\x12<\$2a\$04\$[./A-Za-z0-9]{53}")
"""A password in a row of authUsers: its salt differs each time."""

USERS = ("ann", "bob", "root", "\N{LATIN SMALL LETTER U WITH DIAERESIS}", "long" * 200, "")
ROLES = ("r1", "r2", "root", "r0", "")


class Requests:
    """Random requests of etcdserverpb.Auth, by the name of the method."""

    def __init__(self, random: Random) -> None:
        self._random = random

    def any(self) -> tuple[str, dict[str, Any]]:
        user, role = self._random.choice(USERS), self._random.choice(ROLES)
        requests: tuple[tuple[int, str, dict[str, Any]], ...] = (
            (2, "UserAdd", {"name": user, "password": "pw"}),
            (5, "UserAdd", {"name": user, "options": UserAddOptions(no_password=True)}),
            (2, "UserDelete", {"name": user}),
            (2, "UserChangePassword", {"name": user, "password": "other"}),
            (2, "UserGet", {"name": user}),
            (1, "UserList", {}),
            (9, "UserGrantRole", {"user": user, "role": role}),
            (5, "UserRevokeRole", {"name": user, "role": role}),
            (5, "RoleAdd", {"name": role}),
            (1, "RoleDelete", {"role": role}),
            (3, "RoleGet", {"role": role}),
            (1, "RoleList", {}),
            (12, "RoleGrantPermission", {"name": role, "perm": self._permission()}),
            (6, "RoleRevokePermission", {"role": role, **self._range()}),
            (1, "AuthDisable", {}),
            (1, "Authenticate", {"name": user, "password": "pw"}),
        )
        weights = [weight for weight, _, _ in requests]
        _, method, fields = self._random.choices(requests, weights)[0]
        return method, fields

    def _permission(self) -> Permission:
        return Permission(permType=self._random.choice((0, 1, 2)), **self._range())  # type: ignore[arg-type]

    def _range(self) -> dict[str, bytes]:
        key = self._random.choice((b"a", b"b", b"c", b"d", b""))
        return {"key": key, "range_end": self._random.choice((b"", b"c", b"\0"))}


def outcome(member: Connection, method: str, fields: dict[str, Any]) -> object:
    """Return the response without the member's IDs, or the code and text of the error."""
    try:
        response = member.call(method, **fields)
    except Refused as refusal:
        return refusal.args
    response.header.cluster_id = response.header.member_id = 0
    return response


def auth_rows(data_dir: Path, version: str) -> dict[bytes, list[tuple[bytes, bytes]]]:
    # 3.4 also keeps a password that is given to a user without one, and never looks at it.
    shown = b"" if version == "3.4" else b"HASH"
    rows = rows_of(data_dir / "member" / "snap" / "db")
    return {
        bucket: [(key, HASH.sub(shown, value)) for key, value in rows[bucket]] for bucket in BUCKETS
    }


@pytest.mark.parametrize("version", stock_versions(*VERSIONS))
@pytest.mark.parametrize("seed", [SEED, extended(SEED + 1)])
def test_auth_responses_and_rows_match_stock(version: str, seed: int, tmp_path: Path) -> None:
    stock = str(VERSIONS[version]().etcd)
    requests = Requests(Random(f"{version} {seed}"))
    flags = [f"--emulated-version={version}", QUICK]
    with (
        start_server(stock, data_dir=tmp_path / "stock", extra_flags=[QUICK]) as theirs,
        start_server("kvorum", data_dir=tmp_path / "kvorum", extra_flags=flags) as ours,
        Connection(theirs) as reference,
        Connection(ours) as member,
    ):
        for step in range(STEPS):
            method, fields = requests.any()
            if version == "3.4" and "perm" in fields and not is_range(fields["perm"]):
                # Old stock stores an empty range and new stock does not, so we never propose one.
                assert outcome(member, method, fields) == INVALID_RANGE
                continue
            expected = outcome(reference, method, fields)
            assert outcome(member, method, fields) == expected, (step, method, fields)
            if version != "3.4":
                status = outcome(reference, "AuthStatus", {})
                assert outcome(member, "AuthStatus", {}) == status, (step, method, fields)
                assert not status.enabled
        theirs.terminate()
        ours.terminate()
        assert auth_rows(tmp_path / "kvorum", version) == auth_rows(tmp_path / "stock", version)
