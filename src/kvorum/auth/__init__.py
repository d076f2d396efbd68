"""Users and roles: kept as stock etcd keeps them, and what they permit.

`AuthStore` holds those of a member, and `Guard` decides by them.
"""

from kvorum.auth.authorizer import NOBODY, AuthInfo, Guard
from kvorum.auth.passwords import PASSWORD_BYTES_MAX, hash_password
from kvorum.auth.store import ROOT, AuthStore

__all__ = [
    "NOBODY",
    "PASSWORD_BYTES_MAX",
    "ROOT",
    "AuthInfo",
    "AuthStore",
    "Guard",
    "hash_password",
]
