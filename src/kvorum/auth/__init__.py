"""Authentication and RBAC: users, roles, permissions and tokens, stored as in stock etcd.

`AuthStore` holds the users and roles, and `Authorizer` checks requests against them.
"""

# Lazy, so that the flags in `options` load without the storage.
lazy from kvorum.auth.authorizer import ANONYMOUS, AuthInfo, Authorizer
lazy from kvorum.auth.passwords import hash_password
lazy from kvorum.auth.store import ROOT, AuthStore

__all__ = [
    "ANONYMOUS",
    "ROOT",
    "AuthInfo",
    "AuthStore",
    "Authorizer",
    "hash_password",
]
