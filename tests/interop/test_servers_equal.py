"""Our member and our etcdctl behave as stock's do: the same scripts, compared.

The clients are stock etcdctl 3.5 and 3.4, the servers stock 3.5.37 and 3.4.23. The member emulates
3.5 or 3.4, so that versions agree but for the patch number, which is given a name here.
"""

import os
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from kvorum.runtime import clock
from tests.interop.etcdctl_runner import SAME_IDENTITY, Outcome, assert_same, run_script
from tests.interop.etcdctl_table import SCRIPTS, Script, in_integration
from tests.support.commands import OURS
from tests.support.params import extended
from tests.support.servers import server_environment, start_server
from tests.support.stock import require_stock_34, require_stock_35

COSTLY = {
    "authentication",
    "dead-endpoints",
    "endpoint",
    "globals",
    "lease",
    "roles",
    "users",
    "watch-interactive",
}
"""Scripts that only the extended tier runs: most of their steps vary the syntax of others."""
PATCHES = (b"3.5.37", b"3.5.0", b"3.4.23", b"3.4.33", b"3.4.0")
"""Versions of servers, which are shown with their minor alone."""

_stock_outcomes: dict[object, list[Outcome]] = {}


@contextmanager
def _environment_for(script: Script) -> Iterator[dict[str, str]]:
    """A member that reads history slowly splits a watch's response, which etcdctl's output shows.

    A busy machine has that effect too, so these scripts get a member without the time limit.
    """
    if not script.name.startswith("watch"):
        yield {}
        return
    with tempfile.TemporaryDirectory() as hooks:
        hook = f"import {clock.__name__} as clock\nclock.READ_STEP_S = float('inf')\n"
        Path(hooks, "sitecustomize.py").write_text(hook)
        yield {"PYTHONPATH": os.pathsep.join([hooks, server_environment()["PYTHONPATH"]])}


def run_on(
    kind: str,
    client: tuple[str, ...],
    script: Script,
    *,
    modern: bool,
    version: str = "3.5",
) -> list[Outcome]:
    emulated = (f"--emulated-version={version}",) if kind == "kvorum" else ()
    flags = (*SAME_IDENTITY, *script.server_flags, *emulated)
    with _environment_for(script) as env, start_server(kind, extra_flags=flags, env=env) as server:
        server.wait_versions()
        outcomes = run_script(client, server.target, script, modern=modern)
    return [replace(one, stdout=_without_patch(one.stdout)) for one in outcomes]


def run_on_stock(
    kind: str, client: tuple[str, ...], script: Script, *, modern: bool
) -> list[Outcome]:
    """As `run_on`, but only once for all the comparisons that need it."""
    key = (kind, client, script.name)
    if key not in _stock_outcomes:
        _stock_outcomes[key] = run_on(kind, client, script, modern=modern)
    return _stock_outcomes[key]


def _without_patch(text: bytes) -> bytes:
    for version in PATCHES:
        text = text.replace(version, version.rpartition(b".")[0] + b".x")
    return text


def assert_equal(
    client: tuple[str, ...],
    script: Script,
    *,
    reference: tuple[str, ...] | None = None,
    modern: bool = True,
    tested: str = "kvorum",
    server: str = "stock",
    version: str = "3.5",
) -> None:
    """`client` does what `reference` (None: the same client) does on a stock server.

    Args:
        client, reference: how they are called.
        script: what they do.
        modern: whether the client is of 3.5 or later.
        tested: kind of the server that `client` calls.
        server: kind of the stock server (see `tests.support.servers`).
        version: its version, which the member emulates.
    """
    with ThreadPoolExecutor(2) as pool:
        on_stock = pool.submit(run_on_stock, server, reference or client, script, modern=modern)
        on_ours = pool.submit(run_on, tested, client, script, modern=modern, version=version)
        assert_same(on_stock.result(), on_ours.result())


@pytest.mark.parametrize("script", in_integration("binary"), ids=lambda script: script.name)
def test_etcdctl_script_matches_stock(script: Script) -> None:
    assert_equal(OURS, script, reference=(str(require_stock_35().etcdctl),), tested="stock")


@pytest.mark.parametrize("script", in_integration("binary", "lock"), ids=lambda script: script.name)
def test_server_matches_stock_for_etcdctl_35(script: Script) -> None:
    assert_equal((str(require_stock_35().etcdctl),), script)


@pytest.mark.soak  # it follows from the test above and the last one, if they pass
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.name)
def test_server_matches_stock_for_etcdctl_34(script: Script) -> None:
    assert_equal((str(require_stock_34().etcdctl),), script, modern=False)


@pytest.mark.parametrize(
    "script",
    [extended(script) if script.name in COSTLY else script for script in SCRIPTS],
    ids=lambda script: script.name,
)
def test_etcdctl_and_server_together_match_stock(script: Script) -> None:
    """Checks client and server in one run. The tests above check each."""
    assert_equal(OURS, script, reference=(str(require_stock_35().etcdctl),))


# The alarms of 3.4.23 come without a header, and its own etcdctl panics of that; ours have one.
ALARM = "alarm"


@pytest.mark.extended
@pytest.mark.parametrize(
    "script",
    [script for script in SCRIPTS if script.name != ALARM],
    ids=lambda script: script.name,
)
def test_server_emulating_34_matches_stock_34(script: Script) -> None:
    folder = require_stock_34()
    if script.name == "endpoint":  # 3.4.33 has HashKV at the compaction revision, and 3.4.23 not
        steps = tuple(one for one in script.steps if one.line != "endpoint hashkv --rev 2")
        script = replace(script, steps=steps)
    assert_equal(
        (str(folder.etcdctl),), script, modern=False, server=str(folder.etcd), version="3.4"
    )
