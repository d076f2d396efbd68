"""Kvorum's exceptions, with etcd's gRPC codes and error texts.

    KvorumError
    ├── RequestError       the request is rejected; the member is healthy
    ├── UnavailableError   no leader, stopping, timed out; a write may have been applied
    ├── ConfigError        a flag, variable or key has an invalid value
    ├── DecodeError        a message is malformed
    └── CorruptionError    a file is corrupt; the member stops

`RequestError` and `UnavailableError` have one subclass for each of etcd's errors. The server sends
`code` and `text`, and the client raises the same class (`from_wire`).

Source: etcd api/v3rpc/rpctypes/error.go; docs/facts/client.md, "Errors".
"""

from __future__ import annotations

from enum import IntEnum

from kvorum.static import ClassVar


class Code(IntEnum):
    """gRPC status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16

    @property
    def go_name(self) -> str:
        """The name as Go's grpc prints it (`InvalidArgument`)."""
        if self is Code.OK:
            return "OK"
        if self is Code.CANCELLED:
            return "Canceled"
        return "".join(part.capitalize() for part in self.name.split("_"))


class KvorumError(Exception):
    """The base class of Kvorum's exceptions. All of them can be pickled."""

    def __reduce__(self) -> tuple[object, ...]:
        # The default calls `__init__` with `args`, which most subclasses do not accept.
        return _unpickle, (type(self), self.args), self.__dict__


def _unpickle(cls: type[KvorumError], args: tuple[object, ...]) -> KvorumError:
    error = cls.__new__(cls)
    error.args = args
    return error


class WireError(KvorumError):
    """An error with a gRPC status. `text` and `code` are etcd's own, byte for byte."""

    code: ClassVar[Code] = Code.UNKNOWN
    text: ClassVar[str] = ""

    def __init__(self, text: str | None = None) -> None:
        self.message = self.text if text is None else text
        super().__init__(self.message)


class RequestError(WireError):
    """The request was rejected and changed nothing. The member is healthy."""


class UnavailableError(WireError):
    """The member could not serve the request. `maybe_done`: a write may have been applied."""

    code = Code.UNAVAILABLE
    maybe_done: ClassVar[bool] = False


class ConfigError(KvorumError):
    """A flag, environment variable or configuration key has an invalid value."""


class DecodeError(KvorumError):
    """A message is malformed."""


class CorruptionError(KvorumError):
    """A file is corrupt. The message has the location, the cause and the remediation."""

    def __init__(self, path: object, offset: int | None, reason: str, advice: str = "") -> None:
        where = f"{path}" if offset is None else f"{path} at offset {offset}"
        super().__init__(f"{where}: {reason}" + (f"; {advice}" if advice else ""))
        self.path, self.offset, self.reason, self.advice = path, offset, reason, advice


class StatusError(RequestError):
    """A gRPC status without its own class: a transport limit, or an unknown text."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.status = Code(code)


def malformed(reason: str) -> StatusError:
    """Return the error for a request that cannot be unmarshalled."""
    return StatusError(Code.INTERNAL, f"grpc: error unmarshalling request: {reason}")


_BY_STATUS: dict[tuple[Code, str], type[WireError]] = {}


def _request(name: str, code: Code, text: str, doc: str) -> type[RequestError]:
    cls = type(name, (RequestError,), {"code": code, "text": text, "__doc__": doc})
    _BY_STATUS[code, text] = cls
    return cls


def _unavailable(
    name: str, text: str, doc: str, *, maybe_done: bool = False, code: Code = Code.UNAVAILABLE
) -> type[UnavailableError]:
    cls = type(
        name,
        (UnavailableError,),
        {"code": code, "text": text, "__doc__": doc, "maybe_done": maybe_done},
    )
    _BY_STATUS[code, text] = cls
    return cls


def status_of(error: WireError) -> Code:
    """Return the gRPC code to send for `error`."""
    return error.status if isinstance(error, StatusError) else error.code


def from_wire(code: int, text: str) -> WireError:
    """Return the exception for a server's gRPC status."""
    cls = _BY_STATUS.get((Code(code), text))
    return StatusError(code, text) if cls is None else cls()


EmptyKeyError = _request(
    "EmptyKeyError",
    Code.INVALID_ARGUMENT,
    "etcdserver: key is not provided",
    "A key is empty where one is needed.",
)
KeyNotFoundError = _request(
    "KeyNotFoundError",
    Code.INVALID_ARGUMENT,
    "etcdserver: key not found",
    "The key is missing for ignore_value or ignore_lease, or a txn operation is empty.",
)
ValueProvidedError = _request(
    "ValueProvidedError",
    Code.INVALID_ARGUMENT,
    "etcdserver: value is provided",
    "ignore_value was set together with a value.",
)
LeaseProvidedError = _request(
    "LeaseProvidedError",
    Code.INVALID_ARGUMENT,
    "etcdserver: lease is provided",
    "ignore_lease was set together with a lease.",
)
TooManyOpsError = _request(
    "TooManyOpsError",
    Code.INVALID_ARGUMENT,
    "etcdserver: too many operations in txn request",
    "A txn has more operations than --max-txn-ops.",
)
TooManyKeysError = _request(
    "TooManyKeysError",
    Code.INVALID_ARGUMENT,
    "etcdserver: txn request that writes looks at too many keys; "
    "name fewer in its compares and ranges, or read them by themselves",
    "Kvorum only: the txn would block apply. Stock reads all keys, however long that takes.",
)
DuplicateKeyError = _request(
    "DuplicateKeyError",
    Code.INVALID_ARGUMENT,
    "etcdserver: duplicate key given in txn request",
    "A txn would change one key twice.",
)
InvalidClientApiVersionError = _request(
    "InvalidClientApiVersionError",
    Code.INVALID_ARGUMENT,
    "etcdserver: invalid client api version",
    "The client-api-version metadata is not UTF-8.",
)
InvalidSortOptionError = _request(
    "InvalidSortOptionError",
    Code.INVALID_ARGUMENT,
    "etcdserver: invalid sort option",
    "Sort order or target is not in its enum.",
)
CompactedError = _request(
    "CompactedError",
    Code.OUT_OF_RANGE,
    "etcdserver: mvcc: required revision has been compacted",
    "The requested revision has been compacted.",
)
FutureRevisionError = _request(
    "FutureRevisionError",
    Code.OUT_OF_RANGE,
    "etcdserver: mvcc: required revision is a future revision",
    "The requested revision is above the current one.",
)
NoSpaceError = _request(
    "NoSpaceError",
    Code.RESOURCE_EXHAUSTED,
    "etcdserver: mvcc: database space exceeded",
    "The space quota is exceeded (NOSPACE).",
)
LeaseNotFoundError = _request(
    "LeaseNotFoundError",
    Code.NOT_FOUND,
    "etcdserver: requested lease not found",
    "The lease does not exist or has expired.",
)
LeaseExistsError = _request(
    "LeaseExistsError",
    Code.FAILED_PRECONDITION,
    "etcdserver: lease already exists",
    "The lease ID is in use.",
)
LeaseTtlTooLargeError = _request(
    "LeaseTtlTooLargeError",
    Code.OUT_OF_RANGE,
    "etcdserver: too large lease TTL",
    "The TTL is above 9,000,000,000 seconds.",
)
MemberExistsError = _request(
    "MemberExistsError",
    Code.FAILED_PRECONDITION,
    "etcdserver: member ID already exist",
    "The member ID is in use.",
)
PeerUrlExistsError = _request(
    "PeerUrlExistsError",
    Code.FAILED_PRECONDITION,
    "etcdserver: Peer URLs already exists",
    "A member has one of these peer URLs.",
)
MemberNotEnoughStartedError = _request(
    "MemberNotEnoughStartedError",
    Code.UNKNOWN,
    "etcdserver: re-configuration failed due to not enough started members",
    "The change would leave too few started members.",
)
MemberBadUrlsError = _request(
    "MemberBadUrlsError",
    Code.INVALID_ARGUMENT,
    "etcdserver: given member URLs are invalid",
    "A peer URL is invalid.",
)
MemberNotFoundError = _request(
    "MemberNotFoundError",
    Code.NOT_FOUND,
    "etcdserver: member not found",
    "The member does not exist.",
)
MemberNotLearnerError = _request(
    "MemberNotLearnerError",
    Code.FAILED_PRECONDITION,
    "etcdserver: can only promote a learner member",
    "The member is already a voter.",
)
LearnerNotReadyError = _request(
    "LearnerNotReadyError",
    Code.FAILED_PRECONDITION,
    "etcdserver: can only promote a learner member which is in sync with leader",
    "The learner is too far behind.",
)
TooManyLearnersError = _request(
    "TooManyLearnersError",
    Code.FAILED_PRECONDITION,
    "etcdserver: too many learner members in cluster",
    "The cluster has --max-learners learners.",
)
ClusterIdMismatchError = _request(
    "ClusterIdMismatchError",
    Code.FAILED_PRECONDITION,
    "etcdserver: cluster ID mismatch",
    "The request was meant for another cluster.",
)
RequestTooLargeError = _request(
    "RequestTooLargeError",
    Code.INVALID_ARGUMENT,
    "etcdserver: request is too large",
    "The request is above --max-request-bytes.",
)
TooManyRequestsError = _request(
    "TooManyRequestsError",
    Code.UNKNOWN,
    "etcdserver: too many requests",
    "The proposal queue is full. Nothing was done, so a retry is safe.",
)
LongReadRefusedError = _request(
    "LongReadRefusedError",
    Code.RESOURCE_EXHAUSTED,
    "etcdserver: too many large reads under way; read fewer keys at a time (limit), or retry later",
    "Kvorum only: the large-read queue is full. Stock keeps reading until it runs out of memory.",
)
RootUserNotExistError = _request(
    "RootUserNotExistError",
    Code.FAILED_PRECONDITION,
    "etcdserver: root user does not exist",
    "Authentication needs a root user.",
)
RootRoleNotGrantedError = _request(
    "RootRoleNotGrantedError",
    Code.FAILED_PRECONDITION,
    "etcdserver: root user does not have root role",
    "Authentication needs the root role on root.",
)
UserExistsError = _request(
    "UserExistsError",
    Code.FAILED_PRECONDITION,
    "etcdserver: user name already exists",
    "The user exists.",
)
UserEmptyError = _request(
    "UserEmptyError",
    Code.INVALID_ARGUMENT,
    "etcdserver: user name is empty",
    "The user name is empty, or the request is anonymous while auth is enabled.",
)
UserNotFoundError = _request(
    "UserNotFoundError",
    Code.FAILED_PRECONDITION,
    "etcdserver: user name not found",
    "The user does not exist.",
)
RoleExistsError = _request(
    "RoleExistsError",
    Code.FAILED_PRECONDITION,
    "etcdserver: role name already exists",
    "The role exists.",
)
RoleNotFoundError = _request(
    "RoleNotFoundError",
    Code.FAILED_PRECONDITION,
    "etcdserver: role name not found",
    "The role does not exist.",
)
RoleEmptyError = _request(
    "RoleEmptyError",
    Code.INVALID_ARGUMENT,
    "etcdserver: role name is empty",
    "The role name is empty.",
)
AuthFailedError = _request(
    "AuthFailedError",
    Code.INVALID_ARGUMENT,
    "etcdserver: authentication failed, invalid user ID or password",
    "Wrong user or password.",
)
PermissionNotGivenError = _request(
    "PermissionNotGivenError",
    Code.INVALID_ARGUMENT,
    "etcdserver: permission not given",
    "A grant names no permission.",
)
PermissionDeniedError = _request(
    "PermissionDeniedError",
    Code.PERMISSION_DENIED,
    "etcdserver: permission denied",
    "The user's roles do not permit the request.",
)
RoleNotGrantedError = _request(
    "RoleNotGrantedError",
    Code.FAILED_PRECONDITION,
    "etcdserver: role is not granted to the user",
    "The user does not have this role.",
)
PermissionNotGrantedError = _request(
    "PermissionNotGrantedError",
    Code.FAILED_PRECONDITION,
    "etcdserver: permission is not granted to the role",
    "The role does not have this permission.",
)
AuthNotEnabledError = _request(
    "AuthNotEnabledError",
    Code.FAILED_PRECONDITION,
    "etcdserver: authentication is not enabled",
    "Authentication is off.",
)
InvalidAuthTokenError = _request(
    "InvalidAuthTokenError",
    Code.UNAUTHENTICATED,
    "etcdserver: invalid auth token",
    "The token is unknown or has expired.",
)
InvalidAuthMgmtError = _request(
    "InvalidAuthMgmtError",
    Code.INVALID_ARGUMENT,
    "etcdserver: invalid auth management",
    "The change would lock root out.",
)
AuthOldRevisionError = _request(
    "AuthOldRevisionError",
    Code.INVALID_ARGUMENT,
    "etcdserver: revision of auth store is old",
    "Users or roles changed since the request was checked.",
)
NotLeaderError = _request(
    "NotLeaderError",
    Code.FAILED_PRECONDITION,
    "etcdserver: not leader",
    "Only the leader serves this request.",
)
BadLeaderTransfereeError = _request(
    "BadLeaderTransfereeError",
    Code.FAILED_PRECONDITION,
    "etcdserver: bad leader transferee",
    "The target of the leadership transfer is not a voter.",
)
WrongDowngradeVersionError = _request(
    "WrongDowngradeVersionError",
    Code.INVALID_ARGUMENT,
    "etcdserver: wrong downgrade target version format",
    "The target version is not X.Y.",
)
InvalidDowngradeTargetError = _request(
    "InvalidDowngradeTargetError",
    Code.INVALID_ARGUMENT,
    "etcdserver: invalid downgrade target version",
    "The target is not one minor version lower.",
)
DowngradeInProgressError = _request(
    "DowngradeInProgressError",
    Code.FAILED_PRECONDITION,
    "etcdserver: cluster has a downgrade job in progress",
    "A downgrade is already enabled.",
)
NoInflightDowngradeError = _request(
    "NoInflightDowngradeError",
    Code.FAILED_PRECONDITION,
    "etcdserver: no inflight downgrade job",
    "No downgrade is enabled.",
)
NotCapableError = _request(
    "NotCapableError",
    Code.FAILED_PRECONDITION,
    "etcdserver: not capable",
    "The cluster version does not support this request.",
)
CorruptClusterError = _request(
    "CorruptClusterError",
    Code.DATA_LOSS,
    "etcdserver: corrupt cluster",
    "The CORRUPT alarm is active: members' hashes differ.",
)
WatchCanceledError = _request(
    "WatchCanceledError",
    Code.CANCELLED,
    "etcdserver: watch canceled",
    "The server ended the watch stream.",
)
RequestCanceledError = _request(
    "RequestCanceledError",
    Code.CANCELLED,
    "etcdserver: request canceled",
    "The client cancelled the request.",
)
NoLeaderError = _unavailable(
    "NoLeaderError",
    "etcdserver: no leader",
    "The member knows no leader.",
)
LeaderChangedError = _unavailable(
    "LeaderChangedError",
    "etcdserver: leader changed",
    "The leader changed while the request waited.",
    maybe_done=True,
)
StoppedError = _unavailable(
    "StoppedError",
    "etcdserver: server stopped",
    "The member is stopping.",
    maybe_done=True,
)
RequestTimeoutError = _unavailable(
    "RequestTimeoutError",
    "etcdserver: request timed out",
    "The request took too long.",
    maybe_done=True,
)
AnswerDroppedError = _unavailable(
    "AnswerDroppedError",
    "etcdserver: the request was carried out, but its response was dropped; "
    "too many bytes of responses wait on this connection",
    "Kvorum only: the client reads too slowly. Stock buffers responses without limit.",
    maybe_done=True,
)
AnswerTooLargeError = _unavailable(
    "AnswerTooLargeError",
    "etcdserver: the write was done, but its answer is too large to be sent; "
    "read the keys by themselves, those it deleted at an older revision",
    "Kvorum only: the response exceeds 128 MiB. Stock builds responses without limit.",
    maybe_done=True,
    code=Code.RESOURCE_EXHAUSTED,
)
TimeoutLeaderFailError = _unavailable(
    "TimeoutLeaderFailError",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "The leader was lost while the request waited.",
    maybe_done=True,
)
TimeoutConnectionLostError = _unavailable(
    "TimeoutConnectionLostError",
    "etcdserver: request timed out, possibly due to connection lost",
    "The member has lost its connection to the quorum.",
    maybe_done=True,
)
TimeoutApplyError = _unavailable(
    "TimeoutApplyError",
    "etcdserver: request timed out, waiting for the applied index took too long",
    "The applied index lags behind the commit index.",
)
UnhealthyClusterError = _unavailable(
    "UnhealthyClusterError",
    "etcdserver: unhealthy cluster",
    "Too few members are connected.",
)
DeadlineError = _unavailable(
    "DeadlineError",
    "etcdserver: context deadline exceeded",
    "The client's deadline passed.",
    maybe_done=True,
    code=Code.DEADLINE_EXCEEDED,
)
NotSupportedForLearnerError = _unavailable(
    "NotSupportedForLearnerError",
    "etcdserver: rpc not supported for learner",
    "A learner does not serve this request; use a voter.",
    code=Code.FAILED_PRECONDITION,
)
OldLearnerError = _unavailable(
    "OldLearnerError",
    "etcdserver: rpc not supported for learner",
    "NotSupportedForLearnerError, with the code of members before 3.6.",
)

# Errors of the lock and election services. Source: 3.5.1, through a gRPC client.
SessionExpiredError = _request(
    "SessionExpiredError",
    Code.UNKNOWN,
    "mutex: session is expired",
    "The lease expired before the lock was acquired.",
)
NoElectionLeaderError = _request(
    "NoElectionLeaderError",
    Code.UNKNOWN,
    "election: no leader",
    "The election has no candidate.",
)
NotElectionLeaderError = _request(
    "NotElectionLeaderError",
    Code.UNKNOWN,
    "election: not leader",
    "The caller's leader key was deleted or replaced.",
)
LeaderMissingError = _request(
    "LeaderMissingError",
    Code.UNKNOWN,
    '"leader" field must be provided',
    "The request has no leader key.",
)
