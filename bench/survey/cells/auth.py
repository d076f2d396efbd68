"""Authentication and RBAC."""

from functools import cache

from bench.survey.calls import prefix
from bench.survey.cell import cell
from bench.survey.data import digest_response

PASSWORD = "secret"


def permission(number, kind="READWRITE"):
    return {"permType": kind, **prefix(b"/rbac/%05d/" % number)}


def log_in(member, name):
    member.metadata = ()
    member.metadata = (("token", member.Authenticate(name=name, password=PASSWORD).token),)
    return member


@cache
def with_users(side):
    """Return a member with 300 users and a role for each. The role `wide` has 500 permissions."""
    member, users = side.member(), [f"user{n}" for n in range(300)]
    member.many("RoleAdd", ({"name": role} for role in ["root", "wide", *users]))
    member.many(
        "RoleGrantPermission", ({"name": "wide", "perm": permission(n)} for n in range(500))
    )
    member.many("UserAdd", ({"name": user, "options": {"no_password": True}} for user in users))
    member.many("UserAdd", ({"name": user, "password": PASSWORD} for user in ("root", "app")))
    grants = [("root", "root"), *((user, user) for user in users)]
    grants += [(user, "wide") for user in ["app", *users[:20]]]
    member.many("UserGrantRole", ({"user": user, "role": role} for user, role in grants))
    member.AuthEnable()
    return member


@cell("auth/login", "Authenticate, 3 times", rounds=1)
def login(side):
    with side.cpu(member := with_users(side)):
        for _ in range(3):
            log_in(member, "app")
    return member.RoleGet(role="wide").perm[0].key


@cell("auth/txn-500-permissions", "100 gets in a transaction, under 500 permissions, 50 times")
def permitted_gets(side):
    gets = [{"request_range": prefix(b"/rbac/%05d/x/" % (5 * n))} for n in range(100)]
    with side.cpu(member := log_in(with_users(side), "app")):
        return [len(member.Txn(success=gets).responses) for _ in range(50)]


@cell("auth/change-and-use", "among 300 users, grant a permission and then read, 20 times")
def change_and_use(side):
    member, role = with_users(side), f"user{side.round}"
    app, root = (log_in(member, name).metadata for name in ("app", "root"))
    with side.cpu(member):
        for n in range(20):
            member.RoleGrantPermission(name=role, perm=permission(n, "READ"))
            member.metadata = app
            member.Range(key=b"/rbac/00001/x")
            member.metadata = root
    return digest_response(member.RoleGet(role=role))


@cell("auth/lists", "UserList, RoleList and RoleGet of 500 permissions, 50 times")
def lists(side):
    with side.cpu(member := log_in(with_users(side), "root")):
        for _ in range(50):
            responses = member.UserList(), member.RoleList(), member.RoleGet(role="wide")
    return list(map(digest_response, responses))


@cell("auth/large-role", "20 grants to a role with N overlapping permissions", size=100)
def large_role(side, count):
    ranges = [{"key": b"/%06d" % n, "range_end": b"/%06d" % (n + 7)} for n in range(count + 20)]
    grants = [{"name": "role", "perm": one} for one in ranges]
    with side.member() as member:
        member.RoleAdd(name="role")
        member.many("RoleGrantPermission", grants[20:])
        with side.cpu(member):
            member.many("RoleGrantPermission", grants[:20])
        return digest_response(member.RoleGet(role="role"))


@cell("auth/delete-roles", "delete 20 roles among N users", size=100)
def delete_roles(side, count):
    users = [f"user{n}" for n in range(count)]
    with side.member() as member:
        member.many("UserAdd", ({"name": one, "options": {"no_password": True}} for one in users))
        member.many("RoleAdd", ({"name": one} for one in users[:20]))
        member.many("UserGrantRole", ({"user": one, "role": one} for one in users[:20]))
        with side.cpu(member):
            member.many("RoleDelete", ({"role": one} for one in users[:20]))
        return [list(member.UserGet(name=one).roles) for one in users[:20]]
