"""Two members differ only in keys that a caller may not read: the caller cannot tell them apart."""

from collections import Counter
from contextlib import ExitStack, suppress
from random import Random

import pytest

from tests.support.params import extended
from tests.support.random_requests import LEASES, ROUTES, Connection, Refused, Requests, jwt_flag
from tests.support.seeds import seeds
from tests.support.servers import start_server

GRANTS = {
    "app": {b"a": "READWRITE", b"r": "READ", b"w": "WRITE"},
    "writer": {b"a": "WRITE", b"w": "WRITE"},
    "roleless": {},
}
"""Nobody but root may read the areas `s` and `w`."""
VARIANTS = ([], ["--emulated-version=3.5"])


def outcome(send, method, token, fields):
    try:
        response = send(method, token, **fields)
    except Refused as refusal:
        return refusal.args
    response.header.cluster_id = response.header.member_id = 0
    if method == "LeaseTimeToLive":
        response.TTL = 0
    return response


def change_secrets(member, root, random):
    """Make one revision whose content is different on each member.

    Stock reveals to a writer whether a key exists, and to anybody whether a lease has a key that
    they may not touch. So both members have the same keys in `w`, and the same on their leases.
    """
    puts = [{"key": b"w/%d" % n, "value": bytes([random.choice(b"amz")])} for n in range(6)]
    puts.append({"key": b"s/leased", "lease": LEASES[0]})
    operations = [{"request_put": put} for put in puts]
    for key in (b"s/%d" % n for n in range(6)):
        put = {"request_put": {"key": key, "value": bytes([random.choice(b"amz")])}}
        operations.append(random.choice((put, {"request_delete_range": {"key": key}})))
    for lease in LEASES:
        with suppress(Refused):  # it exists
            member.call("LeaseGrant", root, ID=lease, TTL=3600)
    return member.call("Txn", root, success=operations).header.revision


def log_in(member, *, expire):
    """Tokens by user. With `expire`, also one from before an RBAC change."""
    tokens = {"anonymous": "", "forged": "forged.1", "stale": member.login("app")}
    if expire:
        member.call("RoleAdd", member.login("root"), name="another")
    return tokens | {user: member.login(user) for user in ("root", *GRANTS)}


def run(seed, steps, folder):
    random, is_signed = Random(seed), seed % 2 == 0
    flags = ["--bcrypt-cost=4", "--unsafe-no-fsync", *VARIANTS[seed % len(VARIANTS)]]
    flags += [jwt_flag(folder)] if is_signed else []
    requests, seen = Requests(random), Counter()
    with ExitStack() as stack:
        servers = [stack.enter_context(start_server(extra_flags=flags)) for _ in range(2)]
        members = [stack.enter_context(Connection(server)) for server in servers]
        for member in members:
            member.enable_auth(GRANTS)
        sides = [(member, log_in(member, expire=is_signed)) for member in members]
        for step in range(steps):
            if step % 25 == 0:
                for member, tokens in sides:
                    requests.revision = change_secrets(member, tokens["root"], random)
                    if step % 200 == 0:
                        member.call("Compact", tokens["root"], revision=requests.revision)
            caller = random.choice(("anonymous", "forged", "stale", "app", "app", *GRANTS))
            method, fields = requests.any()
            route = "post" if method in ROUTES and random.random() < 0.2 else "call"
            one, other = (
                outcome(getattr(member, route), method, tokens[caller], fields)
                for member, tokens in sides
            )
            assert one == other, (seed, step, caller, route, method, fields)
            seen[one[1] if isinstance(one, tuple) else "ok"] += 1
    assert min(seen["ok"], seen["etcdserver: permission denied"]) > steps / 10, seen


@pytest.mark.parametrize("steps", [400, extended(1200)])
def test_outcomes_do_not_depend_on_unreadable_keys(steps, tmp_path):
    for seed in seeds(len(VARIANTS)):
        run(seed, steps, tmp_path)
