"""What an error means for the request or stream that got it. No other module decides that.

    kind          a request                          a watch, cache or lock
    UNSENT        is retried                         resumes
    LOST          is retried if it may be repeated   resumes
    UNAVAILABLE   the same, or if it was not applied resumes
    TRANSIENT     fails                              resumes
    OLD_REVISION  is retried                         logs in again
    BAD_TOKEN     logs in again                      logs in again
    NO_TOKEN      logs in                            logs in
    FINAL         fails                              fails

Keep-alives resume after every kind, until the client is closed.

Source: etcd client/v3 retry.go, client.go and lease.go; docs/facts/client.md, "The Go client".
"""

from enum import Enum, auto
from typing import Final

from kvorum.client.errors import (
    CRASHED,
    ConnectionFailedError,
    DeadlineExceededError,
    TransportError,
)
from kvorum.errors import (
    AuthOldRevisionError,
    Code,
    InvalidAuthTokenError,
    LongReadRefusedError,
    RequestCanceledError,
    StatusError,
    TooManyRequestsError,
    TransientStatusError,
    UnavailableError,
    UnhealthyClusterError,
    UserEmptyError,
    WatchCanceledError,
    WireError,
)


class Kind(Enum):
    """See the table above."""

    UNSENT = auto()
    LOST = auto()
    UNAVAILABLE = auto()
    TRANSIENT = auto()
    OLD_REVISION = auto()
    BAD_TOKEN = auto()
    NO_TOKEN = auto()
    FINAL = auto()


_BY_CLASS: Final[dict[type, Kind]] = {
    ConnectionFailedError: Kind.UNSENT,
    DeadlineExceededError: Kind.TRANSIENT,
    TransportError: Kind.LOST,
    UnhealthyClusterError: Kind.TRANSIENT,  # another member would say the same
    UnavailableError: Kind.UNAVAILABLE,
    TooManyRequestsError: Kind.TRANSIENT,
    LongReadRefusedError: Kind.TRANSIENT,
    WatchCanceledError: Kind.TRANSIENT,
    RequestCanceledError: Kind.TRANSIENT,
    AuthOldRevisionError: Kind.OLD_REVISION,
    InvalidAuthTokenError: Kind.BAD_TOKEN,
    UserEmptyError: Kind.NO_TOKEN,
}
_BY_TEXT: Final = {
    "auth: revision in header is old": Kind.OLD_REVISION,
    "auth: invalid auth token": Kind.BAD_TOKEN,
    "auth: user name is empty": Kind.NO_TOKEN,
    CRASHED: Kind.FINAL,
    "message larger than max": Kind.FINAL,
    "context deadline exceeded": Kind.TRANSIENT,
    "context canceled": Kind.TRANSIENT,
    "not a primary lessor": Kind.TRANSIENT,
    "raft proposal dropped": Kind.TRANSIENT,
    "raft: stopped": Kind.TRANSIENT,
    TooManyRequestsError.text: Kind.TRANSIENT,
}
"""Parts of texts that have no class. Members send most of them with the code UNKNOWN."""
_TRANSIENT_CODES: Final = (Code.CANCELLED, Code.RESOURCE_EXHAUSTED, Code.INTERNAL)
_RESUMABLE: Final = (Kind.UNSENT, Kind.LOST, Kind.UNAVAILABLE, Kind.TRANSIENT)


def kind_of(error: WireError) -> Kind:
    """Classify by the nearest class; a bare `StatusError` by its text, else by its code."""
    if not isinstance(error, StatusError):
        return next((_BY_CLASS[cls] for cls in type(error).__mro__ if cls in _BY_CLASS), Kind.FINAL)
    by_code = Kind.TRANSIENT if error.status in _TRANSIENT_CODES else Kind.FINAL
    return next((kind for text, kind in _BY_TEXT.items() if text in error.message), by_code)


def is_transient(error: WireError) -> bool:
    """Return whether the same request may succeed later, or on another member."""
    return kind_of(error) in _RESUMABLE


def mark_transient(error: WireError) -> WireError:
    """Return a member's error, as a `TransientError` if it is a status that may pass."""
    if isinstance(error, StatusError) and kind_of(error) in (*_RESUMABLE, Kind.OLD_REVISION):
        return TransientStatusError(error.status, error.message)
    return error
