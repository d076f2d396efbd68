"""Every method, for every kind of caller, beside stock: the same outcome, status and text."""

from __future__ import annotations

from functools import cache

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.interop.auth_matrix import (
    CALLERS,
    EXPIRED,
    NO_TOKEN,
    USERS,
    WRONG,
    Step,
    Target,
    steps,
)
from tests.servers import start_server
from tests.stock import require_stock_35, require_stock_36
from tests.waiting import wait_until

TTL_S = 3
EXPIRES_S = 30.0
TOKENS = 100
POLL = Step("get", "/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"a"), rpc.RangeResponse)

CLOSED = (
    "Alarm",
    "Compact",
    "Downgrade",
    "Lease",
    "MemberList",
    "MoveLeader",
    "Status",
    "Txn nested",
    "Txn put a on a lease of b",
    "Txn put a prev_kv",
    "Watch from a",
)
"""Steps, by the beginning of their names, that stock 3.5.1 lets callers through who are no good.
Advisories have been published for them, and the newest releases of 3.5 refuse; so do we."""

Answers = dict[tuple[str, str], object]


@cache
def answers(version: str, *, stock: bool) -> Answers:
    """The answer to each step, for each caller."""
    flags = ["--bcrypt-cost=4", f"--auth-token-ttl={TTL_S}"]
    kind = "kvorum"
    if stock:
        kind = str({"3.5": require_stock_35, "3.6": require_stock_36}[version]().etcd)
    else:
        flags.append(f"--emulated-version={version}")
    found: Answers = {}
    with start_server(kind, extra_flags=flags) as server:
        target = Target(server.target)
        target.prepare()
        tokens = {NO_TOKEN: "", WRONG: "wrong.1", EXPIRED: target.token("root")}
        # To use a token is to renew it, so later ones tell when the first has run out.
        later = [target.token("root") for _ in range(TOKENS)]
        wait_until(
            lambda: target.answer(POLL, later.pop()) != "ok",
            "tokens do not run out",
            interval_s=0.5,
        )
        for number, caller in enumerate(CALLERS):
            for step in steps(number):
                token = target.token(caller) if caller in USERS else tokens[caller]
                found[step.name, caller] = target.answer(step, token)
        target.close()
    return found


def differences(ours: Answers, theirs: Answers) -> dict[tuple[str, str], tuple[object, object]]:
    return {cell: (ours[cell], theirs[cell]) for cell in theirs if ours[cell] != theirs[cell]}


def test_auth_matrix_matches_stock_36() -> None:
    assert differences(answers("3.6", stock=False), answers("3.6", stock=True)) == {}


@pytest.mark.extended
def test_auth_matrix_matches_stock_35_except_for_advisories() -> None:
    ours = answers("3.5", stock=False)
    check_only_holes_differ(ours, answers("3.5", stock=True), answers("3.6", stock=True))


def with_fixed_watch_id(told: object) -> object:
    """Since 3.5.6 a denied watch has the ID -1, because 0 may be that of another watch."""
    if isinstance(told, tuple) and told[:3] == (0, True, True) and "denied" in told[-1]:
        return (-1, *told[1:])
    return told


def check_only_holes_differ(ours: Answers, old: Answers, newest: Answers) -> None:
    """We answer as stock 3.5.1 (`old`), and where that has a hole, as stock 3.6 (`newest`)."""
    old = {cell: with_fixed_watch_id(told) for cell, told in old.items()}
    found = differences(ours, old)
    assert {cell: told for cell, told in found.items() if not cell[0].startswith(CLOSED)} == {}
    # What 3.5.1 lets through is refused, and in the words of the release that does.
    refusals = {cell: ours[cell] for cell in found if "Watch" not in cell[0]}
    assert refusals == {cell: newest[cell] for cell in refusals}
    assert found
