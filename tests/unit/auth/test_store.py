"""Applying user and role changes. `tests/interop/test_auth_equal` compares it with stock."""

from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import bcrypt
import pytest

from kvorum.auth import AuthStore
from kvorum.errors import (
    CorruptionError,
    InvalidAuthMgmtError,
    PermissionNotGivenError,
    PermissionNotGrantedError,
    RoleEmptyError,
    RoleExistsError,
    RoleNotFoundError,
    RoleNotGrantedError,
    RootRoleNotGrantedError,
    RootUserNotExistError,
    StatusError,
    UserEmptyError,
    UserExistsError,
    UserNotFoundError,
    WireError,
)
from kvorum.proto import raft_auth_pb2 as requests
from kvorum.proto.auth_pb2 import Permission, User
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import AUTH, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, encode_u64
from tests.support.seeds import seeds

UMLAUT = b"b\xfcrger"
"""As a terminal writes it that is not set to UTF-8. Stock members take such names."""


@pytest.fixture
def store(backend: Backend) -> AuthStore:
    """With a user `ann`, who has the role `r`, which may read `a`."""
    store = AuthStore(backend, has_newer_rules=True)
    store.user_add(requests.AuthUserAddRequest(name=b"ann", hashedPassword=b"YWJj"))
    store.role_add(requests.AuthRoleAddRequest(name=b"r"))
    store.user_grant_role(requests.AuthUserGrantRoleRequest(user=b"ann", role=b"r"))
    store.role_grant_permission(grant(b"r", b"a"))
    return store


def grant(role: bytes, key: bytes) -> Any:
    return requests.AuthRoleGrantPermissionRequest(name=role, perm=Permission(key=key))


def rows(backend: Backend) -> list[Any]:
    return [backend.range(bucket, b"", None) for bucket in (AUTH, AUTH_USERS, AUTH_ROLES)]


def test_auth_revision_counts_changes_and_survives_restart(
    store: AuthStore, backend: Backend
) -> None:
    assert store.revision == 5
    assert backend.get(AUTH, AUTH_REVISION) == encode_u64(5)
    again = AuthStore(backend, has_newer_rules=True)
    assert (again.revision, again.user_names(), again.role_names()) == (5, [b"ann"], [b"r"])
    again.role_delete(requests.AuthRoleDeleteRequest(role=b"r"))
    assert again.revision == 6
    assert not again.user(b"ann").roles


REFUSED: dict[str, tuple[Callable[[AuthStore], Callable[[Any], None]], Any, type[WireError]]] = {
    "no name": (lambda s: s.user_add, requests.AuthUserAddRequest(), UserEmptyError),
    "user again": (
        lambda s: s.user_add,
        requests.AuthUserAddRequest(name=b"ann"),
        UserExistsError,
    ),
    "no hash": (
        lambda s: s.user_change_password,
        requests.AuthUserChangePasswordRequest(name=b"ann", hashedPassword=b"YWJj===="),
        StatusError,
    ),
    "nobody": (
        lambda s: s.user_delete,
        requests.AuthUserDeleteRequest(name=b"bob"),
        UserNotFoundError,
    ),
    "no such role": (
        lambda s: s.user_grant_role,
        requests.AuthUserGrantRoleRequest(user=b"ann", role=b"x"),
        RoleNotFoundError,
    ),
    "not granted": (
        lambda s: s.user_revoke_role,
        requests.AuthUserRevokeRoleRequest(name=b"ann", role=b"x"),
        RoleNotGrantedError,
    ),
    "no role name": (lambda s: s.role_add, requests.AuthRoleAddRequest(), RoleEmptyError),
    "role again": (lambda s: s.role_add, requests.AuthRoleAddRequest(name=b"r"), RoleExistsError),
    "no permission": (
        lambda s: s.role_grant_permission,
        requests.AuthRoleGrantPermissionRequest(name=b"r"),
        PermissionNotGivenError,
    ),
    "no such permission": (
        lambda s: s.role_revoke_permission,
        requests.AuthRoleRevokePermissionRequest(role=b"r", key=b"a", range_end=b"b"),
        PermissionNotGrantedError,
    ),
}


@pytest.mark.parametrize("name", REFUSED)
def test_rejected_change_has_no_effect(name: str, store: AuthStore, backend: Backend) -> None:
    method, request, error = REFUSED[name]
    before = rows(backend)
    with pytest.raises(error):
        method(store)(request)
    assert rows(backend) == before


def test_names_may_be_any_bytes(store: AuthStore) -> None:
    store.user_add(requests.AuthUserAddRequest(name=UMLAUT))
    store.role_add(requests.AuthRoleAddRequest(name=UMLAUT))
    store.user_grant_role(requests.AuthUserGrantRoleRequest(user=UMLAUT, role=UMLAUT))
    assert store.user_names() == [b"ann", UMLAUT]
    assert store.user(UMLAUT).roles == [UMLAUT]


def test_plain_password_from_old_member_is_stored_hashed(store: AuthStore) -> None:
    store.user_add(requests.AuthUserAddRequest(name=b"old", password=b"pass word"))
    kept = store.user(b"old").password
    assert bcrypt.checkpw(b"pass word", kept)


def test_authentication_needs_a_root_user_with_the_root_role(
    store: AuthStore, backend: Backend
) -> None:
    with pytest.raises(RootUserNotExistError):
        store.enable(None)
    store.user_add(requests.AuthUserAddRequest(name=b"root"))
    with pytest.raises(RootRoleNotGrantedError):
        store.enable(None)
    assert not store.enabled
    store.user_grant_role(requests.AuthUserGrantRoleRequest(user=b"root", role=b"root"))
    revision = store.revision
    store.enable(None)
    store.enable(None)
    assert store.enabled
    assert store.revision == revision
    assert AuthStore(backend, has_newer_rules=True).enabled


def test_root_user_and_role_cannot_be_removed_while_auth_is_enabled(store: AuthStore) -> None:
    enable(store)
    refused: tuple[tuple[Any, Any], ...] = (
        (store.user_delete, requests.AuthUserDeleteRequest(name=b"root")),
        (store.role_delete, requests.AuthRoleDeleteRequest(role=b"root")),
        (store.user_revoke_role, requests.AuthUserRevokeRoleRequest(name=b"root", role=b"root")),
    )
    for change, request in refused:
        with pytest.raises(InvalidAuthMgmtError):
            change(request)
    store.disable(None)
    store.user_delete(requests.AuthUserDeleteRequest(name=b"root"))


def test_auth_disable_invalidates_tokens_and_bumps_revision(backend: Backend) -> None:
    logged_out: list[bytes | None] = []
    store = AuthStore(backend, has_newer_rules=True, logged_out=logged_out.append)
    enable(store)
    revision = store.revision
    store.disable(None)
    store.disable(None)
    assert (store.enabled, store.revision, logged_out) == (False, revision + 1, [None])
    assert not AuthStore(backend, has_newer_rules=True).enabled


def test_password_change_invalidates_tokens(backend: Backend) -> None:
    logged_out: list[bytes | None] = []
    store = AuthStore(backend, has_newer_rules=True, logged_out=logged_out.append)
    store.user_add(requests.AuthUserAddRequest(name=b"ann", hashedPassword=b"YWJj"))
    store.user_change_password(
        requests.AuthUserChangePasswordRequest(name=b"ann", hashedPassword=b"ZGVm")
    )
    store.user_delete(requests.AuthUserDeleteRequest(name=b"ann"))
    assert logged_out == [b"ann", b"ann"]


def test_token_before_password_change_is_detected_by_revision(store: AuthStore) -> None:
    before = store.revision
    store.user_change_password(
        requests.AuthUserChangePasswordRequest(name=b"ann", hashedPassword=b"ZGVm")
    )
    assert store.is_logged_out(b"ann", before)
    assert not store.is_logged_out(b"bob", before)
    assert not store.is_logged_out(b"ann", store.revision)


def test_snapshot_restore_invalidates_all_tokens(backend: Backend, tmp_path: Path) -> None:
    """One of them may have another password by now, and the member was told of no change."""
    logged_out: list[bytes | None] = []
    store = AuthStore(backend, has_newer_rules=True, logged_out=logged_out.append)
    before = store.revision
    with Backend.open(tmp_path / "leader", fsync=False) as newer:
        AuthStore(newer, has_newer_rules=True).user_add(
            requests.AuthUserAddRequest(name=b"ann", hashedPassword=b"YWJj")
        )
        store.reload(newer)
        assert logged_out == [None]
        assert store.is_logged_out(b"ann", before)
        store.reload(newer)  # nothing has changed
        assert logged_out == [None]


def test_restart_or_snapshot_neither_revives_a_jwt_nor_ends_one_without_password(backend):
    store, ended, no_password = AuthStore(backend, has_newer_rules=True), {}, {}
    for seed in seeds(100):
        random = Random(seed)
        name, step = random.choice((b"ann", b"b" * 600)), random.randrange(4)
        if name not in no_password:
            no_password[name] = random.random() < 0.7
            options = {"no_password": no_password[name]}
            store.user_add(requests.AuthUserAddRequest(name=name, options=options))
        elif step == 0:
            store.user_change_password(requests.AuthUserChangePasswordRequest(name=name))
            ended[name] = store.revision
        elif step == 1:
            store.user_delete(requests.AuthUserDeleteRequest(name=name))
            ended[name] = store.revision
            del no_password[name]
        elif step == 2:
            backend.commit()
            store = AuthStore(backend, has_newer_rules=True)
        else:  # as a later snapshot from stock
            backend.put(AUTH, AUTH_REVISION, encode_u64(store.revision + 1))
            store.reload(backend)
        assert all(store.is_logged_out(one, revision - 1) for one, revision in ended.items())
        for one in filter(no_password.get, no_password):
            assert not store.is_logged_out(one, ended.get(one, 1))


def enable(store: AuthStore) -> None:
    store.user_add(requests.AuthUserAddRequest(name=b"root"))
    store.user_grant_role(requests.AuthUserGrantRoleRequest(user=b"root", role=b"root"))
    store.enable(None)


def test_corrupt_row_is_reported(store: AuthStore, backend: Backend) -> None:
    backend.put(AUTH_USERS, b"ann", User(name=b"ann").SerializeToString()[:-1])
    with pytest.raises(CorruptionError, match="is not a valid User"):
        store.user(b"ann")


def test_deleted_role_is_revoked_only_from_its_users(backend: Backend) -> None:
    store = AuthStore(backend, has_newer_rules=True)
    grants = {b"ann": [b"dev", b"devops"], b"bob": [b"devops"], b"dev": [], b"eve": [b"dev"]}
    for role in (b"dev", b"devops"):
        store.role_add(requests.AuthRoleAddRequest(name=role))
    for user, roles in grants.items():
        backend.commit()  # so only the last user is in the open batch
        store.user_add(requests.AuthUserAddRequest(name=user))
        for role in roles:
            store.user_grant_role(requests.AuthUserGrantRoleRequest(user=user, role=role))
    store.role_delete(requests.AuthRoleDeleteRequest(role=b"dev"))
    assert [store.user(user).roles for user in grants] == [[b"devops"], [b"devops"], [], []]
