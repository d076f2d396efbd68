"""A fake member that wants a token."""

from kvorum.client.calls.methods import AUTHENTICATE, RANGE
from kvorum.errors import (
    AuthFailedError,
    InvalidAuthTokenError,
    WireError,
)
from kvorum.proto.rpc_pb2 import (
    AuthenticateRequest,
    AuthenticateResponse,
    RangeResponse,
)
from tests.support.client.fakes import FakeMember


class GuardedMember(FakeMember):
    """Knows one user; its tokens are numbered, and only those in `good` are taken."""

    def __init__(self) -> None:
        super().__init__()
        self.tokens_count = 0
        self.good: set[str] = set()
        self.stale: WireError = InvalidAuthTokenError()
        self.unary[AUTHENTICATE.path] = self.authenticate
        self.unary[RANGE.path] = self.range

    async def authenticate(
        self, request: AuthenticateRequest, context: object
    ) -> AuthenticateResponse:
        if (request.name, request.password) != ("u", "pw"):
            raise AuthFailedError()
        self.tokens_count += 1
        token = f"token{self.tokens_count}"
        self.good.add(token)
        return AuthenticateResponse(token=token)

    async def range(self, request: object, context: object) -> RangeResponse:
        if self.metadata[-1].get("token") not in self.good:
            raise self.stale
        return RangeResponse()
