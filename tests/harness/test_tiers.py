"""The plugin in `tiers.py`."""

import pytest

from tests.support.network.namespace import NOT_HERE, NOT_ROOT

pytest_plugins = ["pytester"]

SKIPS = {
    "call": "def test_x(): pytest.skip('no such binary')",
    "mark": "@pytest.mark.skip(reason='no such binary')\ndef test_x(): pass",
    "module": "pytest.skip('no such binary', allow_module_level=True)",
}
TIERED = """
def test_plain(): pass

@pytest.mark.integration
@pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.soak)])
def test_marked(size): pass

@pytest.mark.parametrize("kinds", ["kvorum3.4", "stock3.6", ["kvorum", "stock3.4"]], ids=str)
def test_kinds(kinds): pass
"""


def run(pytester: pytest.Pytester, source: str, *options: str) -> pytest.HookRecorder:
    pytester.makepyfile(f"import pytest\n{source}\n")
    return pytester.inline_run("--disable-plugin-autoload", "-ptests.support.tiers", *options)


@pytest.fixture(autouse=True)
def no_outer_test(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.tiers._running", [])


@pytest.mark.parametrize(
    ("tier", "expected"),
    [
        ("fast", ["test_plain", "test_kinds[kvorum3.4]"]),
        ("integration", ["test_marked[1]", "test_kinds[stock3.6]"]),
        ("extended", ["test_kinds[['kvorum', 'stock3.4']]"]),
        ("soak", ["test_marked[2]"]),
    ],
)
def test_each_test_is_in_exactly_one_tier(pytester, tier, expected):
    passed, _, _ = run(pytester, TIERED, f"--tier={tier}").listoutcomes()
    assert [report.head_line for report in passed] == expected


def test_default_selection_is_all_but_soak(pytester):
    run(pytester, TIERED).assertoutcome(passed=5)


@pytest.mark.parametrize("skip", SKIPS)
def test_skip_fails_in_a_selected_tier(pytester, skip):
    (failure,) = run(pytester, SKIPS[skip], "--tier=fast").getfailures()
    assert str(failure.longrepr).endswith("was skipped, which --tier forbids: no such binary")


def test_skip_is_allowed_without_a_tier(pytester):
    run(pytester, SKIPS["call"]).assertoutcome(skipped=1)


def test_xfail_is_not_a_skip(pytester):
    source = "@pytest.mark.xfail(strict=True)\ndef test_x(): assert False"
    assert run(pytester, source, "--tier=fast").ret == 0


@pytest.mark.parametrize(("reason", "status"), [(f"{NOT_HERE}: EPERM", 0), (NOT_ROOT, 1)])
def test_skip_is_allowed_for_a_kernel_limit_but_not_for_lack_of_root(pytester, reason, status):
    assert run(pytester, f"def test_x(): pytest.skip({reason!r})", "--tier=fast").ret == status


def test_stock_binary_in_the_fast_tier_fails(pytester):
    source = "from tests.support.stock import require_stock\ndef test_x(): require_stock('3.6')"
    (failure,) = run(pytester, source).getfailures()
    assert "needs stock etcd 3.6: mark it `integration`" in str(failure.longrepr)
