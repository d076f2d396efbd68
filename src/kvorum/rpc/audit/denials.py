"""Recognizes a denied request by the text of its error.

The status code does not tell: locks, elections and the Maintenance service before 3.6 send UNKNOWN,
and a watch has only a cancel reason. The texts stay, apart from their prefix.
"""

from typing import Final

from kvorum.errors import (
    AuthOldRevisionError,
    Code,
    InvalidAuthTokenError,
    PermissionDeniedError,
    UserEmptyError,
    UserNotFoundError,
)

_CODES: Final = {
    error.text.removeprefix("etcdserver"): error.code
    for error in (
        AuthOldRevisionError,
        InvalidAuthTokenError,
        PermissionDeniedError,
        UserEmptyError,
        UserNotFoundError,
    )
} | {  # the wording of older versions
    ": revision in header is old": AuthOldRevisionError.code,
    ": user not found": UserNotFoundError.code,
}


def denial_code(text: str) -> Code | None:
    """Return the usual code of the denial with this text, or None if it is no denial."""
    return next((code for ending, code in _CODES.items() if text.endswith(ending)), None)
