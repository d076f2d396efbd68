"""The JSON gateway answers as stock's does: same status, same bytes, ids and times apart."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.interop.gateway_steps import Step, run
from tests.interop.gateway_table import (
    FLAGS,
    LATER_SCRIPTS,
    NOT_34,
    SCRIPTS,
    STOPS_36,
    FlagScript,
    Script,
)
from tests.support.params import extended
from tests.support.servers import start_server


def answers(kind: str, steps: Sequence[Step], flags: Sequence[str]) -> list[tuple[Step, object]]:
    with start_server(kind, extra_flags=flags) as server:
        server.wait_versions()
        return run(server, steps)


def differences(
    steps: Sequence[Step],
    stock: str,
    version: str = "3.5",
    flags: Sequence[str] = (),
    *,
    spaced: bool = False,
) -> list[str]:
    """What differs. `spaced`: stock puts blanks where it likes, so they do not count."""
    with ThreadPoolExecutor(2) as pool:
        theirs = pool.submit(answers, stock, steps, flags)
        ours = pool.submit(answers, "kvorum", steps, [f"--emulated-version={version}", *flags])
        stocks = theirs.result()
        if version == "3.5":
            stocks = [(step, as_older_go(answer)) for step, answer in stocks]
        pairs = zip(stocks, ours.result(), strict=True)
        return [
            f"{step}\n  stock  {expected}\n  kvorum {found}"
            for (step, expected), (_, found) in pairs
            if (without_blanks(found) != without_blanks(expected) if spaced else found != expected)
        ]


def as_older_go(answer: object) -> object:
    """Go 1.26 redirects with 307, and Go 1.22 has another JSON escape for a backspace."""
    if isinstance(answer, bytes):
        return answer.replace(b"\\u2028\\b", b"\\u2028\\u0008")
    if isinstance(answer, tuple) and answer:
        return (301 if answer[0] == 307 else answer[0], *map(as_older_go, answer[1:]))
    return answer


def without_blanks(answer: object) -> object:
    """Every build of 3.6 has blanks of its own behind commas and behind "proto:"."""
    if isinstance(answer, bytes):
        return answer.replace("\N{NO-BREAK SPACE}".encode(), b"").replace(b" ", b"")
    if isinstance(answer, tuple | list):
        return [without_blanks(part) for part in answer]
    return answer


@pytest.mark.parametrize(
    "script", [SCRIPTS[0], *map(extended, SCRIPTS[1:])], ids=lambda script: script.name
)
def test_json_gateway_matches_stock_35(script: Script) -> None:
    found = differences(script.steps, "stock")
    assert not found, "\n".join(found)


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.name)
def test_json_gateway_matches_stock_36(script: Script) -> None:
    steps = [step for step in script.steps if step not in STOPS_36]
    found = differences(steps, "stock3.6", "3.6", spaced=True)
    assert not found, "\n".join(found)


@pytest.mark.extended
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.name)
def test_json_gateway_matches_stock_34(script: Script) -> None:
    steps = [step for step in script.steps if step not in NOT_34]
    found = differences(steps, "stock3.4", "3.4")
    # Stock 3.4 leaves the header out of the answer about alarms, by gRPC as well.
    found = [text for text in found if "/maintenance/alarm" not in text]
    assert not found, "\n".join(found)


@pytest.mark.parametrize("script", LATER_SCRIPTS, ids=lambda script: script.name)
def test_json_gateway_newer_methods_match_stock(script: Script) -> None:
    found = differences(script.steps, "stock")
    assert not found, "\n".join(found)


@pytest.mark.parametrize("script", FLAGS, ids=lambda script: script.flags[0])
def test_json_gateway_flags_match_stock(script: FlagScript) -> None:
    found = differences(script.steps, "stock", flags=script.flags)
    assert not found, "\n".join(found)
