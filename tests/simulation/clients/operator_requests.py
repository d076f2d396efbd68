"""The requests of operators: maintenance, members, users and roles."""

from typing import Any

from kvorum.proto import raft_auth_pb2 as auth
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.clients.client_requests import ClientRequests, Request
from tests.simulation.clients.generator import PASSWORDS, ROLES, USERS
from tests.simulation.model.model_auth import READ, READWRITE, ROOT, WRITE
from tests.simulation.model.model_keys import FROM_KEY
from tests.simulation.model.oracle import OPERATOR_ID

VOTERS_MAX = 5
MACHINES_MAX = 9
PERMISSIONS_MAX = 6
"""In a role. Beyond 12, etcd does not keep the order of those with the same key."""
OPERATOR_KINDS = {
    **dict.fromkeys(("defragment", "backup", "hash", "status", "alarm", "move_leader"), 1.0),
    "reconfigure": 1.5,
    "misconfigure": 0.7,
}
AUTH_KINDS = {
    **{"change_permission": 3.0, "change_user": 1.5, "switch_auth": 1.0},
    **dict.fromkeys(("read_auth", "misadminister", "rotate_password"), 0.7),
}


def auth_request(name: str, /, **fields: Any) -> Request:
    return f"Auth/{name}", _auth_class(name)(**fields)


def _auth_class(name: str) -> Any:
    name = f"Auth{name.removeprefix('Auth')}Request"
    return getattr(auth, name, None) or getattr(rpc, name)


class Requests(ClientRequests):
    """Has a method for each kind of request, of clients and of operators."""

    # Maintenance.

    def defragment(self) -> Request:
        return "Maintenance/Defragment", rpc.DefragmentRequest()

    def backup(self) -> Request:
        return "Maintenance/Snapshot", rpc.SnapshotRequest()

    def hash(self) -> Request:
        if self.flip(0.2):
            return "Maintenance/Hash", rpc.HashRequest()
        now = self.model.now
        common = max(1, now.revision - now.revision % 10)  # so that several members are asked
        revision = self.rng.choice((common, common, now.compacted, self.revision()))
        return "Maintenance/HashKV", rpc.HashKVRequest(revision=revision)

    def status(self) -> Request:
        if self.flip():
            return "Maintenance/Status", rpc.StatusRequest()
        return "Cluster/MemberList", rpc.MemberListRequest(linearizable=self.flip(0.7))

    def alarm(self) -> Request:
        action, active = rpc.AlarmRequest, sorted(self.model.now.alarms)
        member_id, kind = self.rng.choice(active or [(OPERATOR_ID, rpc.NOSPACE)])
        if self.flip(0.2):
            return "Maintenance/Alarm", action(alarm=self.rng.choice(rpc.AlarmType.values()))
        chosen = action.ACTIVATE if not active and self.flip(0.15) else action.DEACTIVATE
        return "Maintenance/Alarm", action(action=chosen, memberID=member_id, alarm=kind)

    def move_leader(self) -> Request:
        target = self.rng.choice([*self.model.now.members] or [1])
        return "Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=target)

    # Members.

    def _urls(self, url: str) -> list[str]:
        """Return one or both of a machine's peer URLs. It joins with the first."""
        machine = self.sim.network.machines[url]
        count = self.rng.randint(1, len(machine.urls))
        return self.rng.sample(machine.urls, count) if machine.has_joined else [url]

    def reconfigure(self) -> Request | None:
        now, sim = self.model.now, self.sim
        if not now.members:
            return None
        member_id, action = self.rng.choice([*now.members]), self.rng.random()
        # One at a time, as etcd's docs say: a second new member may be unable to join.
        have_joined = all(one.has_joined for one in sim.members())
        may_add = have_joined and len(sim.machines) < MACHINES_MAX
        learners = [one for one in now.members if one not in now.voters]
        if action < 0.6 and learners:
            return "Cluster/MemberPromote", rpc.MemberPromoteRequest(ID=learners[0])
        if action < 0.7 and may_add and len(now.members) <= VOTERS_MAX:
            used = {url for state in sim.oracle.states for url, _ in state.members.values()}
            spare = sim.machines[-1] if sim.machines[-1].url not in used else sim.add_machine()
            request = rpc.MemberAddRequest(peerURLs=[spare.url], isLearner=self.flip(0.7))
            return "Cluster/MemberAdd", request
        if self.flip(0.3):
            urls = self._urls(now.members[member_id][0])
            return "Cluster/MemberUpdate", rpc.MemberUpdateRequest(ID=member_id, peerURLs=urls)
        if len(now.voters) > 3 or member_id not in now.voters:
            return "Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=member_id)
        return None

    def misconfigure(self) -> Request:
        """Return a membership request that must fail."""
        now = self.model.now
        unknown = self.rng.choice([1, *sorted(now.removed)])
        voter = self.rng.choice(now.voters or [1])
        mistakes = [
            ("Add", {"peerURLs": ["10.0.0.1"]}),
            ("Remove", {"ID": unknown}),
            ("Update", {"ID": unknown, "peerURLs": ["http://10.0.0.99:2380"]}),
            ("Update", {"ID": voter, "peerURLs": []}),
            ("Promote", {"ID": unknown}),
            ("Promote", {"ID": voter}),
        ]
        if self.words.has_fixed_members and now.voters:  # or its owner might be removed meanwhile
            taken = now.members[voter][0]
            urls = ["http://10.0.0.0:2380", taken]
            mistakes += [("Add", {"peerURLs": urls, "isLearner": self.flip()})] * 2
            others = [one for one in now.members if one != voter]
            mistakes += [("Update", {"ID": one, "peerURLs": urls}) for one in others[:2]]
        name, fields = self.rng.choice(mistakes)
        return f"Cluster/Member{name}", getattr(rpc, f"Member{name}Request")(**fields)

    # Users and roles.

    def missing_setup(self) -> list[Request]:
        """Return the next steps that give each user a role of its name, and that some keys."""
        now, steps = self.model.now.auth, []
        for name in USERS:
            if name not in now.users:
                steps.append(auth_request("UserAdd", name=name, password=PASSWORDS[0]))
            if name != ROOT and name not in now.roles:
                steps.append(auth_request("RoleAdd", name=name))
            elif name != ROOT and not now.roles[name]:
                for permission in self._first_permissions():
                    steps.append(auth_request("RoleGrantPermission", name=name, perm=permission))
            has_role = name == ROOT or name in now.roles
            if has_role and name in now.users and name not in now.users[name].roles:
                steps.append(auth_request("UserGrantRole", user=name, role=name))
        return steps

    def _first_permissions(self) -> list[dict[str, Any]]:
        if self.flip(0.25):
            return [{"permType": READWRITE, "key": b"\0", "range_end": FROM_KEY}]
        if self.flip(0.6):
            return [self._permission()]
        # One access reaches further than the other, so that a check of the wrong one shows.
        ends = zip(self.rng.sample((READ, WRITE), 2), (b"k2", b"l"), strict=True)
        return [{"permType": access, "key": b"k", "range_end": end} for access, end in ends]

    def _permission(self) -> dict[str, Any]:
        """Ranges often start where another starts or ends, or overlap it."""
        granted = [one for role in self.model.now.auth.roles.values() for one in role]
        ends = [one.range_end for one in granted if one.range_end > FROM_KEY]
        starts = [one.key for one in granted if one.key > FROM_KEY]
        key = self.rng.choice([b"k", b"L", self.key(), self.key(), *ends[:4], *starts[-2:]])
        end = self.rng.choice((b"", b"l", FROM_KEY, self.key(), self.key(), self.key() + b"\0"))
        end = FROM_KEY if FROM_KEY < end <= key and self.flip(0.9) else end
        return {"permType": self.rng.choice((0, 1, 2, 2)), "key": key, "range_end": end}

    def _auth(self, name: str, /, **fixed: Any) -> Request:
        return f"Auth/{name}", self.message(_auth_class(name), **fixed)

    def change_permission(self) -> Request:
        name = self.role()
        granted = self.model.now.auth.roles.get(name, ())
        permission = self._permission()
        if granted and self.flip(0.4 if len(granted) < PERMISSIONS_MAX else 1):
            span = dict(zip(("key", "range_end"), self.rng.choice(granted), strict=False))
            if self.flip(0.7):
                return auth_request("RoleRevokePermission", role=name, **span)
            permission |= span
        elif self.flip(0.05):
            return self._auth("RoleRevokePermission")
        return auth_request("RoleGrantPermission", name=name, perm=permission)

    def change_user(self) -> Request:
        """Root's password changes only to itself, so that any client can log in as root."""
        if (steps := self.missing_setup()) and self.flip(0.7):
            return self.rng.choice(steps)
        user = self.user_name()
        password = PASSWORDS[0] if user == ROOT else self.password()
        role = self.rng.choice((*ROLES, *ROLES, ROOT))
        options = {"no_password": user != ROOT and self.flip(0.2)}
        return self.rng.choice(
            [
                self._auth("UserAdd", name=user, password=password, options=options),
                *[self._auth("UserChangePassword", name=user, password=password)] * 2,
                self._auth("UserDelete"),
                *[self._auth("UserGrantRole", role=role)] * 3,
                *[self._auth("UserRevokeRole", role=role)] * 2,
                *[self._auth("RoleAdd")] * 2,
                self._auth("RoleDelete", role=role),
            ]
        )

    def rotate_password(self) -> Request:
        name = self.rng.choice(USERS[1:])
        user = self.model.now.auth.users.get(name)
        password = PASSWORDS[bool(user and user.accepts(PASSWORDS[0]))]
        return auth_request("UserChangePassword", name=name, password=password)

    def misadminister(self) -> Request:
        """Return a request that must fail or do nothing. Some would lock everyone out."""
        mistakes = [auth_request("UserAdd", password=PASSWORDS[0]), auth_request("RoleAdd")]
        if self.model.now.auth.enabled:
            mistakes += [
                auth_request("AuthEnable"),
                auth_request("RoleDelete", role=ROOT),
                auth_request("UserDelete", name=ROOT),
                auth_request("UserRevokeRole", name=ROOT, role=ROOT),
            ]
        else:
            mistakes += [auth_request("AuthDisable")] * 2
        return self.rng.choice(mistakes)

    def switch_auth(self) -> Request:
        is_disabling = self.model.now.auth.enabled and self.flip(0.4)
        return auth_request("AuthDisable" if is_disabling else "AuthEnable")

    def read_auth(self) -> Request:
        if self.flip(0.3):
            login = {"name": self.user_name(), "password": self.password()}
            return "Auth/Authenticate", auth.InternalAuthenticateRequest(**login)
        names = ("AuthStatus", "UserGet", "UserList", "RoleGet", "RoleList")
        return self._auth(self.rng.choice(names))

    def trespass(self) -> Request | None:
        """Return an operator's request that does no harm if the user has become root."""
        harmless = (*(kind for kind in OPERATOR_KINDS if kind != "reconfigure"), "compact")
        return getattr(self, self.rng.choice((*harmless, "change_permission", "change_user")))()
