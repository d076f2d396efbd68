"""Fixtures of the runbook tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.certificates import Certificates
from tests.runbook.manual_operator import Operator, following_the_manual
from tests.runbook.shell import programs_on_path
from tests.servers import Server, start_server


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


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    """A member with default settings, which the tests of a file share."""
    with start_server() as started:
        yield started


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))
