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
TOKENS = 100
POLL = Step("get", "/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"a"), rpc.RangeResponse)

Answers = dict[tuple[str, str], object]


@cache
def answers(version: str, *, stock: bool) -> Answers:
    """The answer to each step, for each caller."""
    flags = ["--bcrypt-cost=4", "--unsafe-no-fsync", f"--auth-token-ttl={TTL_S}"]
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
def test_auth_matrix_matches_stock_35() -> None:
    assert differences(answers("3.5", stock=False), answers("3.5", stock=True)) == {}
