"""What each RPC requires of its caller, and how long a token lasts.

A member decides by the entries that it has applied, so `verdicts` takes one state of the model.
"""

import json
from base64 import urlsafe_b64decode
from collections import Counter
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple

from kvorum import errors
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.model.model import Summary, minor_of
from tests.simulation.model.model_auth import READ, WRITE, Caller
from tests.simulation.model.model_keys import ErrorKind, Rejected
from tests.simulation.situations import situation
from tests.simulation.world.seams import EPOCH_S
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

if TYPE_CHECKING:  # a dataclass would load a lazy type of its field
    from tests.simulation.clients.client import Call

KEY_REQUESTS = {
    "KV/Range": "range",
    "KV/RangeStream": "range",
    "KV/Put": "put",
    "KV/DeleteRange": "delete_range",
    "KV/Txn": "txn",
}
EXPIRED_TOKEN = situation("a request has an expired token")
ENDED_TOKEN = situation("a request has the token of an old password or a deleted user")


class Token(NamedTuple):
    user: bytes
    revision: int
    """The auth revision of the login."""
    index: int = 0
    """The entry of the login. A JWT has none."""
    expiry_unix_s: float = inf


@dataclass
class Visit:
    """A call, and what its member was like when it was sent.

    Attributes:
        token: None if it has none.
        unix_s: the member's wall clock.
        idle_s: no other call has used the token on this member for this long.
    """

    call: Call
    token: Token | None
    process: Any
    minor: int = 0
    leader_id: int = 0
    unix_s: float = 0.0
    idle_s: float = 0.0
    size_bytes: int = 0


class Access:
    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._open: Counter[tuple[bytes, str]] = Counter()
        """The calls that a member may still be serving, by token and member."""
        self._answered_s: dict[tuple[bytes, str], float] = {}
        self._renewed_s: dict[tuple[bytes, str], float] = {}
        """When the last call that has surely used the token was sent."""

    def token(self, text: bytes) -> Token:
        oracle, (letters, *rest) = self._sim.oracle, text.split(b".")
        if len(rest) == 2:
            claims = json.loads(urlsafe_b64decode(rest[0] + b"=="))
            return Token(claims["username"].encode(), claims["revision"], 0, claims["exp"])
        login = oracle.logins.get(letters)
        self._sim.kernel.check(login, "token", lambda: f"{text!r} is not in the log")
        return Token(login.user, oracle.states[login.index].auth.revision, login.index)

    def begin(self, call: Call) -> Visit:
        sim, machine = self._sim, call.machine
        token = self.token(call.token) if call.token else None
        visit = Visit(call, token, machine.process, minor_of(machine.version))
        if machine.is_serving:
            visit.minor = machine.server.options.version.minor
            visit.leader_id = machine.server.node.leader_id()
            visit.unix_s = EPOCH_S + machine.process.since_boot()
            visit.size_bytes = sim.oracle.note_size(machine.server)
        if token and token.index:
            use = call.token, machine.name
            applied_s = sim.oracle.seen[machine.name].login_applied_s.get(token.index, inf)
            if not self._open[use]:
                visit.idle_s = call.sent_s - max(applied_s, self._answered_s.get(use, 0))
            self._open[use] += 1
        return visit

    def hold(self, token: bytes | None, machine: Machine) -> None:
        """Note a stream, which may use its token at any time."""
        self._open[token, machine.name] += 1

    def end(self, visit: Visit, *, has_succeeded: bool) -> None:
        call = visit.call
        if visit.token and visit.token.index:
            use = call.token, call.machine.name
            self._open[use] -= 1
            self._answered_s[use] = self._sim.kernel.now
            states = self._sim.oracle.states[call.applied_index :]
            if (
                has_succeeded
                and call.method in KEY_REQUESTS
                and all(s.auth.enabled for s in states)
            ):
                self._renewed_s[use] = max(call.sent_s, self._renewed_s.get(use, 0))

    # Tokens.

    def count_invalid(self, visit: Visit) -> None:
        """Count why a member has rightly refused a token."""
        if self._sim.oracle.model.now.auth.has_ended(visit.token.user, visit.token.revision):
            self._sim.kernel.reach(ENDED_TOKEN)
        elif self._has_expired(visit):
            self._sim.kernel.reach(EXPIRED_TOKEN)

    def _has_expired(self, visit: Visit) -> bool:
        if visit.token.index:
            use = visit.call.token, visit.call.machine.name
            is_alone = self._open[use] == 1 and self._answered_s.get(use, 0) <= visit.call.sent_s
            ttl_s = self._sim.oracle.model.config.auth_token_ttl
            idle_s = visit.idle_s - (visit.process.suspended_s if visit.process else inf)
            is_idle = idle_s * (1 - self._sim.settings.drift) > ttl_s + 0.001
            return is_alone and is_idle and visit.process is visit.call.machine.process
        # A call that is still dialing may reach the next process, whose clock is another.
        is_same = visit.process is visit.call.machine.process
        return is_same and visit.unix_s > visit.token.expiry_unix_s + 0.001

    def may_be_unknown(self, visit: Visit) -> bool:
        """Return whether the token may have expired by now, or the member may have lost it."""
        sim, token, machine = self._sim, visit.token, visit.call.machine
        loaded_index = sim.oracle.seen[machine.name].loaded_index
        has_ended_any = any(
            one > token.revision for one in sim.oracle.model.now.auth.logged_out.values()
        )
        if has_ended_any and "auth.store.RIGHTS_MAX" in sim.settings.constants:
            return True  # a member that cannot remember whose tokens have ended, ends all
        if not token.index:
            # A member cannot tell whether a password has changed before the state that it loads.
            is_older = token.revision < sim.oracle.states[loaded_index].auth.revision
            process = machine.process or visit.process
            is_restarted = process is not visit.process or process is None
            return is_older or is_restarted or EPOCH_S + process.since_boot() >= token.expiry_unix_s
        used_s = self._renewed_s.get((visit.call.token, machine.name), 0)
        used_s = used_s if used_s < visit.call.sent_s and self._was_answered(visit) else 0
        idle_s = sim.kernel.now - max(used_s, sim.oracle.applied_s[token.index])
        ttl_s = sim.oracle.model.config.auth_token_ttl
        return loaded_index >= token.index or idle_s * (1 + sim.settings.drift) >= ttl_s - 0.001

    def _was_answered(self, visit: Visit) -> bool:
        """Return whether no other call with the token has ended during this one."""
        use = visit.call.token, visit.call.machine.name
        return self._answered_s.get(use, 0) <= visit.call.sent_s

    # Permissions.

    def caller(self, visit: Visit, state: Summary) -> Caller:
        token, model = visit.token, self._sim.oracle.model
        if token is None:
            return model.caller(state, b"", 0)
        # A simple token has no revision of its own, so it is never stale.
        return model.caller(
            state, token.user, state.auth.revision if token.index else token.revision
        )

    def verdict(self, visit: Visit, state: Summary) -> ErrorKind | None:
        """Return the denial of a call in a state, or None if it is permitted."""
        token, call = visit.token, visit.call
        if not state.auth.enabled or call.method == "Auth/Authenticate":
            return None
        if token and state.auth.has_ended(token.user, token.revision):
            return errors.InvalidAuthTokenError
        if token and self._has_expired(visit):
            return errors.InvalidAuthTokenError
        try:
            _authorize(self.caller(visit, state), call.method, call.request, visit.minor)
        except Rejected as rejection:
            return rejection.kind
        return None


def is_administrative(method: str) -> bool:
    """Return whether a member catches up before it checks the caller, if it can."""
    others = ("KV/Compact", "Maintenance/Alarm", "Maintenance/MoveLeader", "Maintenance/Downgrade")
    return method.startswith(("Auth/", "Cluster/", *others)) and method != "Cluster/MemberList"


def _authorize(caller: Caller, method: str, request: Any, minor: int) -> None:
    service, _, name = method.partition("/")
    if method in KEY_REQUESTS:
        if name == "Txn" and caller.name:
            caller.be_current()  # even if it names no key
        caller.run(KEY_REQUESTS[method], request)
    elif service == "Watch":
        caller.access(READ, request.key or b"\0", request.range_end)
    elif service in {"Lock", "Election"}:
        _authorize_queue(caller, name, request)
    elif service == "Lease":
        caller.be_known()
        if name in {"LeaseRevoke", "LeaseKeepAlive"}:
            caller.access_lease(WRITE, request.ID)
        elif name == "LeaseTimeToLive" and request.keys:
            caller.access_lease(READ, request.ID)
    elif name in {"MemberList", "Status"} or (
        name == "Alarm" and request.action == rpc.AlarmRequest.GET
    ):
        caller.be_known()
    elif not _is_own_business(caller, name, request, minor):
        caller.be_root()


def _is_own_business(caller: Caller, name: str, request: Any, minor: int) -> bool:
    if name == "RoleGet":
        user = caller.auth.users.get(caller.name)
        return user is not None and request.role in user.roles
    return (name == "UserGet" and request.name == caller.name) or (
        name == "AuthStatus" and minor >= 7
    )


def _authorize_queue(caller: Caller, name: str, request: Any) -> None:
    """Locks and elections need the permissions of the reads and writes that they consist of."""
    if name == "Unlock":
        caller.access(WRITE, request.key)
    elif name in {"Proclaim", "Resign"}:
        caller.access(WRITE, request.leader.key)
        caller.access(READ, request.leader.key)
    else:
        caller.access(READ, request.name + b"/", request.name + b"0")
        if name in {"Lock", "Campaign"}:
            caller.access(WRITE, b"%b/%x" % (request.name, request.lease))
            caller.access_lease(WRITE, request.lease)
