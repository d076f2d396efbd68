"""Fixtures of the runbook tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.runbook.shell import programs_on_path


@pytest.fixture
def shell_path() -> Iterator[str]:
    """A PATH with Kvorum's programs, for the shell commands of a page."""
    with programs_on_path() as path:
        yield path
