"""The changes of users and roles that old stock patches accept and later ones reject.

Stock decides when it applies the entry. Kvorum proposes no such change, so that old and new members
stay alike. When a stock member proposes one, Kvorum rejects it, as 3.4.33 and 3.5.26 do.

Source: etcd server/auth (RoleGrantPermission, UserAdd); golang.org/x/crypto/bcrypt.
"""

from typing import Any

from kvorum.auth.passwords import PASSWORD_BYTES_MAX
from kvorum.auth.permissions import is_range
from kvorum.errors import Code, InvalidAuthMgmtError, StatusError


def check_change(request: Any) -> None:
    """Reject a permission with an empty range, and a password that bcrypt would truncate."""
    fields = request.DESCRIPTOR.fields_by_name
    if "perm" in fields and request.HasField("perm") and not is_range(request.perm):
        raise InvalidAuthMgmtError
    is_unused = "options" in fields and request.options.no_password
    if "password" in fields and not is_unused and len(request.password) > PASSWORD_BYTES_MAX:
        text = f"bcrypt: password length exceeds {PASSWORD_BYTES_MAX} bytes"
        raise StatusError(Code.UNKNOWN, text)
