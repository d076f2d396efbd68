"""Every method, for every kind of caller, beside stock: the same outcome, status and text."""

from functools import cache

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.interop.auth_matrix import (
    CALLERS,
    EXPIRED,
    NO_TOKEN,
    USERS,
    WRONG,
    Step,
    secured,
    steps,
)
from tests.support.waiting import wait_until

TTL_S = 3
TOKENS = 100
POLL = Step("get", "/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"a"), rpc.RangeResponse)

Answers = dict[tuple[str, str], object]


@cache
def answers(version: str, *, stock: bool) -> Answers:
    """The answer to each step, for each caller."""
    flags = ["--unsafe-no-fsync", f"--auth-token-ttl={TTL_S}"]
    kind = ("stock" if stock else "kvorum") + version
    found: Answers = {}
    with secured(kind, *flags) as (_, target):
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
    return found


def differences(ours: Answers, theirs: Answers) -> dict[tuple[str, str], tuple[object, object]]:
    return {cell: (ours[cell], theirs[cell]) for cell in theirs if ours[cell] != theirs[cell]}


def test_auth_matrix_matches_stock_36() -> None:
    assert differences(answers("3.6", stock=False), answers("3.6", stock=True)) == {}


@pytest.mark.extended
def test_auth_matrix_matches_stock_35() -> None:
    assert differences(answers("3.5", stock=False), answers("3.5", stock=True)) == {}
