"""Rules say which members are defragmented."""

import math

import pytest

from kvorum.errors import ConfigError
from kvorum.rules.defrag import DEPTH_MAX, Rule, Sizes
from tests.support.cases import for_each

MIB = 1024 * 1024
SIZES = Sizes(size=900 * MIB, in_use=600 * MIB, quota=1000 * MIB)


@for_each(
    "text",
    [
        "",
        "  ",
        "dbSize > dbQuota*80/100 || dbSize - dbSizeInUse > 200*1024*1024",
        "dbQuotaUsage > 0.8 || dbSizeFree > 200*1024*1024",
        "dbSize > dbQuota*80/100 && dbSize - dbSizeInUse > 200*1024*1024",
        "1 + 2 * 3 == 7 && (1 + 2) * 3 == 9",
        "10 - 4 - 3 == 3 && 16 / 4 / 2 == 2",
        "1/2 == .5 && 7 % 4 == 3 && 1e3 == 1000",
        "!(dbSize < dbSizeInUse) && -1 < +1",
        "true || false && false",
        "true || 1 / (dbSize - dbSize) > 1",
        "(1 < 2) == (3 < 4) && (1 < 2) != (4 < 3)",
        "dbSize>=dbSize&&dbSize<=dbSize",
    ],
)
def test_rule_is_evaluated(text: str) -> None:
    assert Rule(text).holds(SIZES)
    if text.strip():
        assert not Rule(f"!({text})").holds(SIZES)


@for_each(
    ("text", "reason"),
    [
        ("dbSize", "it is a number, and must be true or false"),
        ("dbsize > 1", "unknown variable dbsize; expected one of dbSize, dbSizeInUse, dbSizeFree"),
        ("dbSize >", "unexpected end of the expression"),
        ("dbSize > 1 2", "unexpected '2'"),
        ("(dbSize > 1", "a parenthesis is not closed"),
        ("dbSize > 1)", "unexpected ')'"),
        ("dbSize = 1", "invalid token '='"),
        ("dbSize > 200MiB", "unexpected 'MiB'"),
        ("dbSize && dbQuota > 1", "&& needs comparisons on both sides"),
        ("1 < 2 < 3", "< needs numbers on both sides"),
        ("(1 < 2) == 3", "== needs the same kind on both sides"),
        ("!dbSize", "! needs a comparison"),
        ("dbSize > -(1 < 2)", "- needs a number"),
        ("(" * 10_000, f"nested more than {DEPTH_MAX} levels"),
        ("__import__(1)", "unknown variable __import__"),
    ],
)
def test_invalid_rule_is_rejected_up_front(text: str, reason: str) -> None:
    with pytest.raises(ConfigError) as raised:
        Rule(text)
    assert reason in str(raised.value)


def test_division_by_zero_is_reported() -> None:
    for text in ("1 / (dbSize - dbSize) > 1", "1 % (dbSize - dbSize) > 1"):
        with pytest.raises(ConfigError, match="divides by zero"):
            Rule(text).holds(SIZES)


def test_quota_usage_is_zero_without_quota() -> None:
    assert not Rule("dbQuotaUsage > 0 || dbSize > dbQuota*80/100").holds(Sizes(1, 1, math.inf))


def test_long_chain_of_operators_does_not_overflow_the_stack() -> None:
    assert Rule("2000" + " - 1" * 2000 + " == 0").holds(SIZES)
    assert Rule("false || true && true == (" * DEPTH_MAX + "true" + ")" * DEPTH_MAX).holds(SIZES)
