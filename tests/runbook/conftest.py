"""Fixtures of the runbook tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.runbook.shell import programs_on_path
from tests.support.fixtures import certificates, server
from tests.support.runbook.manual_operator import Operator, following_the_manual

__all__ = ["certificates", "server"]  # fixtures


@pytest.fixture
def shell_path() -> Iterator[str]:
    """A PATH with Kvorum's programs, for the shell commands of a page."""
    with programs_on_path() as path:
        yield path


@pytest.fixture
def operator(tmp_path: Path, shell_path: str) -> Iterator[Operator]:
    """Somebody who runs the commands of the manual, and compares their output with it."""
    with following_the_manual(tmp_path, shell_path) as operator:
        yield operator
