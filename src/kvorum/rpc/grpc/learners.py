"""Restricts a learner to Status, serializable Range and Snapshot.

A learner may lag far behind, so clients are better served by a voting member. The guard is removed
after promotion, and then costs nothing.

Source: docs/facts/client.md, "Errors"; 3.5.1 (also for the snapshot).
"""

from collections.abc import Callable
from typing import Any, Final

from kvorum.errors import NotSupportedForLearnerError, OldLearnerError, WireError
from kvorum.proto.rpc_pb2 import RangeRequest, StatusRequest
from kvorum.proto.versions import Version
from kvorum.rpc.grpc.calls import Call, CallHandler, StreamMethod, UnaryMethod

SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"
NEWER_RULES_SINCE: Final = Version(3, 6)
"""From this version a learner rejects with `FailedPrecondition`; before, with `Unavailable`."""


class LearnerGuard:
    """Rejects the RPCs that a learner does not serve.

    Args:
        is_learner: whether the member is a learner. Promotion is permanent.
        version: the etcd version that the member presents.
    """

    def __init__(self, is_learner: Callable[[], bool], version: Version) -> None:
        self._is_learner = is_learner
        self._has_newer_rules = version >= NEWER_RULES_SINCE
        self.on_voter: Callable[[], None] = _noop
        """Called when a request finds the member promoted, so that the guard can be removed."""

    def unary(self, method: UnaryMethod) -> UnaryMethod:
        def call(request: Any, raw: bytes) -> Any:
            if not self._is_learner():
                self.on_voter()
            elif not _is_served_by_learner(request):
                raise self._refusal()
            return method(request, raw)

        return call

    def stream(self, path: str, method: StreamMethod) -> StreamMethod:
        def call(opened: Call) -> CallHandler:
            if not self._is_learner():
                self.on_voter()
            elif path != SNAPSHOT:
                raise self._refusal()
            return method(opened)

        return call

    def _refusal(self) -> WireError:
        return NotSupportedForLearnerError() if self._has_newer_rules else OldLearnerError()


def _is_served_by_learner(request: Any) -> bool:
    if isinstance(request, RangeRequest):
        return request.serializable
    return isinstance(request, StatusRequest)


def _noop() -> None:
    """Do nothing: the default for `on_voter`."""
