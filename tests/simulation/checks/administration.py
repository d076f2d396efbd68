"""Compares an auth store of its own with the model, through many changes of users and roles.

A seed's administrator makes few changes. So users would seldom share a role when it is deleted, or
have enough permissions to rebalance their `PermissionTree`.
"""

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

from kvorum.auth.store import AuthStore
from kvorum.errors import WireError
from kvorum.proto import raft_auth_pb2 as auth
from kvorum.storage.buckets import Bucket
from tests.simulation.checks import divergence
from tests.simulation.model.model_auth import Auth
from tests.simulation.model.model_keys import FROM_KEY, Rejected

CHANGES = 120
CHANGES_PER_COMPARISON = 8
NAMES = (b"a", b"b", b"c")
"""Of users and of roles."""
BOUNDS = [b"k%d" % number for number in range(10)]
PERMISSIONS_MAX = 8
"""In a role. Beyond 12, etcd does not keep the order of those with the same key."""


class _Rows:
    """The part of a `Backend` that the store uses."""

    path = Path("/nonexistent/db")

    def __init__(self) -> None:
        self._buckets: dict[bytes, dict[bytes, bytes]] = defaultdict(dict)

    def commit_after(self, prelude: object) -> None:
        """Do nothing: these rows are never committed."""

    def get(self, bucket: Bucket, key: bytes) -> bytes | None:
        return self._buckets[bucket.name].get(key)

    def put(self, bucket: Bucket, key: bytes, value: bytes) -> None:
        self._buckets[bucket.name][key] = value

    def delete(self, bucket: Bucket, key: bytes) -> None:
        self._buckets[bucket.name].pop(key, None)

    def range(self, bucket: Bucket, start: bytes, end: None) -> list[tuple[bytes, bytes]]:
        return sorted(row for row in self._buckets[bucket.name].items() if row[0] >= start)

    def scan(self, bucket: Bucket) -> Iterator[list[tuple[bytes, bytes]]]:
        yield self.range(bucket, b"", None)


def _draw_change(rng: Random, now: Auth) -> tuple[str, Any]:
    user, role = rng.choice(NAMES), rng.choice(NAMES)
    granted, at = now.roles.get(role, ()), rng.randrange(len(BOUNDS))
    span = {"key": BOUNDS[at], "range_end": rng.choice([b"", *BOUNDS[at + 1 : at + 4], FROM_KEY])}
    if granted and rng.random() < 0.3:
        span = dict(zip(span, rng.choice(granted), strict=False))
    permission = span | {"permType": rng.randrange(3)}
    changes = (
        (3, "UserAdd", {"name": user, "options": {"no_password": True}}),
        (0.5, "UserDelete", {"name": user}),
        (0.5, "UserChangePassword", {"name": user}),
        (6, "UserGrantRole", {"user": user, "role": role}),
        (1, "UserRevokeRole", {"name": user, "role": role}),
        (3, "RoleAdd", {"name": role}),
        (0.7, "RoleDelete", {"role": role}),
        (
            9 * (len(granted) < PERMISSIONS_MAX),
            "RoleGrantPermission",
            {"name": role, "perm": permission},
        ),
        (2, "RoleRevokePermission", {"role": role, **span}),
    )
    ((_, name, fields),) = rng.choices(changes, [weight for weight, _, _ in changes])
    method = "".join(f"_{one.lower()}" if one.isupper() else one for one in name)[1:]
    return method, getattr(auth, f"Auth{name}Request")(**fields)


def compare(rng: Random) -> divergence.Comparisons:
    store, expected = AuthStore(_Rows(), has_newer_rules=True), Auth()
    for number in range(1, CHANGES + 1):
        method, request = _draw_change(rng, expected)
        error = expected_error = None
        try:
            getattr(store, method)(request)
        except WireError as refusal:
            error = type(refusal)
        try:
            expected = getattr(expected, f"auth_{method}")(request)
        except Rejected as rejection:
            expected_error = rejection.kind
        yield f"error of {method}", error, expected_error
        yield from divergence.ended_tokens(store, expected)
        if number % CHANGES_PER_COMPARISON == 0:
            yield from divergence.users(store, expected)
