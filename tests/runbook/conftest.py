"""Fixtures of the runbook tests."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from tests.runbook.ops_cli import STATE
from tests.runbook.shell import programs_on_path


@pytest.fixture
def shell_path() -> Iterator[str]:
    """A PATH with Kvorum's programs, for the shell commands of a page."""
    with programs_on_path() as path:
        yield path


@pytest.fixture(autouse=True)
def _no_earlier_journal() -> None:
    """A later cluster may get the ports of one whose migration a test has interrupted."""
    shutil.rmtree(f"{STATE['XDG_STATE_HOME']}/kvorum/journals", ignore_errors=True)
